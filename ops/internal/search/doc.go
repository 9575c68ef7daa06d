// Package search finds the records that a text can mean: by a whole id, a subject, a beginning, or a key that another system knows.
//
// It only reads, and takes its items from package record. An erasure does not use it, because a search may return similar records.
package search
