// Package record reads records as operators see them: as an [Item], with its state, its notes and the actions that it offers.
//
// It is the ground of the other packages below ops, and imports none of them. It has the subjects, the states, and the [View] through
// which one call reads a store. It finds a record by its subject or its whole id, and never writes.
//
// These packages can't import ops, whose public types must be declared there to keep their documentation. So a type that crosses
// that border is declared on both sides. Package ops documents its fields, and converts it.
package record
