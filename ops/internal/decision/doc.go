// Package decision carries out what an operator has decided about one record, also as a dry run.
//
// Each action on a record is written here and nowhere else: packages bulk and erasure only choose the records and their order.
// It reads through package record.
package decision
