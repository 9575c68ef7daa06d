// Package table gives typed access to the rows of a driver: tables of Go structs, and their queries, writes and scans.
//
//   - Every query follows the primary key or an index. One that doesn't panics when it is declared.
//   - Tables, queries and changes are declared once, as package variables, and never modified. Drivers cache a statement for each
//     pointer.
//   - Times are stored in microseconds, and come back in UTC. An unsigned integer keeps its bits.
//
// # The generic layer is thin
//
// Go compiles every method of a generic type twice for each row type, in each package that sees the type, even if only in an unexported
// field. It does so whether or not the method is called, and also for promoted methods. With forty tables, that can cost more than all other
// code of the library. So:
//
//   - [Table], [Query], [Read] and [Write] only add the row type to a struct that is not generic. The generic code passes on untyped
//     pointers to rows, which only codec.go follows.
//   - The functions that it calls are marked go:noinline, or else they would be copied into each instance.
//   - Tables and queries have functions instead of methods, because Go compiles a function only where it is called. So a package that
//     only reads a table compiles nothing to write it.
//   - Promoted methods are hidden. Call them on the embedded field, as in read.Read.Cut().
//   - No domain type names a table or a txn.Batcher, because users' packages can reach those types.
package table
