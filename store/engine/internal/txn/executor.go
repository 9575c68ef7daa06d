package txn

import "context"

// An Executor is a [Batcher] without its type parameter. Give it only requests of the batcher's type.
//
// Domains keep their batcher in a field of this type. Users' packages see the fields of a domain, and would compile the batcher and the
// tables of its requests again: see package table.
type Executor interface {
	Execute(ctx context.Context, r Request) error
	ExecuteAlone(ctx context.Context, r Request) error
	IsRemote() bool
}
