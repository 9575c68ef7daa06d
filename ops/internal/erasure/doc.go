// Package erasure erases the records of a data subject, of an id, or of a tenant. A data subject needs no search: see subject.go.
//
// The erasure by id is for records without one. It finds those of one person, and erases them in an order that keeps the rest findable.
// It has three rules:
//
//   - A record is erased because it has the id, or because a stored link leads to it: its cause, or the id of a job or of a
//     publication in its name. See judge.go.
//   - What may be the person's for any other reason is only listed, until an operator decides. See listed.go and decide.go.
//   - The erasure is complete when a scan finds no record with data that is taken or listed. See run.go.
//
// An erasure stores no progress. It erases each record before the one that leads to it, and keeps a record that is the only link to one
// that stays. So a new search finds the rest after a crash. Only the decision to keep a listed record is stored, in the audit log.
//
// search.go and read.go build the graph of records, and the [planner] walks it. judge.go and listed.go protect the
// records that serve others too. text.go has the sentences for the operator.
//
// A whole tenant has too many records for that graph, and needs no guesses. So it has a search of its own, which follows the same links,
// and its jobs and outbox messages are ended in batches: see tenant.go.
//
// It reads through package record, and erases through package decision and the port. It uses neither stories nor the search.
package erasure
