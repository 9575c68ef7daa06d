// Package erasure finds the records of one person, and erases them in an order that keeps the rest findable.
//
// An erasure stores no progress. It erases each record before the one that leads to it, and keeps a record that is the only link to one
// that stays. So a new search finds the rest after a crash, and proves that the erasure is complete. The [planner] has the rules.
//
//   - search.go and read.go build the graph of records, names.go matches their names, and plan.go walks it.
//   - caller.go, parts.go, remains.go and sent.go decide about records that may be somebody else's.
//   - run.go erases them, and searches again. text.go has the sentences for the operator.
//
// It reads through package record, and writes only through package decision. It uses neither stories nor the search.
package erasure
