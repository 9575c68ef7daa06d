// Package kv makes a backend of any ordered key-value store. It is for authors of backends.
//
// Start with [Store], which you implement: it reads one consistent state, and writes all or nothing. [NewDatabase] and
// [Database.Open] turn it into a [Backend]:
//
//	database := kv.NewDatabase(myStore, kv.Options{BusyTimeout: 5 * time.Second, Poll: time.Second})
//	db := database.Open(nil)
//
// The guide is docs/core/backends.md. Package [github.com/countersign/countersign/store/memory] is made with
// this package, and examples/bbolt uses it on a file.
package kv
