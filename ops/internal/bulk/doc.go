// Package bulk carries out one decision for many records, and leaves each one alone that is no longer as the operator has seen it.
//
// It reads through package record, and writes only through package decision.
package bulk
