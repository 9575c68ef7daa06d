// Package memory is a backend in the memory of one process, for tests and for work that
// may be lost. It has no place for rows of your own. It is safe for concurrent use.
//
// # Methods
//
// [Store] and [Tx] have methods for messages, jobs, owners, events and operators that go doc does
// not show here. Package [github.com/countersign/countersign/store] lists them all:
//
//	go doc github.com/countersign/countersign/store
package memory
