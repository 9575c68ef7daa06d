// Package inspector has the reads for operators that go across queues, owners and handlers: see [inspect.Reader].
//
//   - It has no index of its own, so it costs the writers nothing. It writes nothing.
//   - No read walks over finished records without a limit, except to find all that must be erased: see keys.go and scan.go.
//   - All queues share each read.
//
// Lists merge the ranges of the due index, and a story looks at a limited number of jobs around the time of its cause. Lists by
// reason or error, error groups and the search for an idempotency key read a bounded number of rows, and say where they have stopped.
//
// The packages counts, outcomes, waits, deadlocks, history, recent and sizes have the reads that need no list or search.
// The engine needs all but outcomes for requests of its own. It must not import this package: callers get the reader
// from package storereader.
package inspector
