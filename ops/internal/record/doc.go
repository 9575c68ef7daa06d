// Package record reads records as operators see them: as an ops.Item, with its state, its notes and the actions that it offers.
//
// It is the ground of the other packages below ops that use a store. It has the subjects, the states, and the [View] through
// which one call reads a store. It finds a record by its subject or its whole id, and never writes.
package record
