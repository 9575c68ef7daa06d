// Package waits finds out why jobs wait.
//
// A job's row has some of the facts: see [OwnFacts]. Pauses, limits and order keys depend on other rows: see [Obstacles].
// [Explain] reads those rows for items and lists. Package counts has read the triggers and jobs already, and passes them in.
package waits
