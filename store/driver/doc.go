// Package driver is the boundary between countersign and a database. It is only for authors of backends.
//
// Start with [Driver] and [Tx], which you implement, and [Table], [Read] and [Write], which describe their work. The engine turns
// your driver into a store:
//
//	s := engine.New(myDriver, engine.Options{})
//
// The guide is docs/core/backends.md.
//
// A driver stores rows in tables, and knows nothing about owners, events or receipts. Package
// [github.com/countersign/countersign/store/engine] describes their tables, and carries out every request with the few
// operations of this package. For an ordered key-value store there is a driver already: package
// [github.com/countersign/countersign/store/driver/kv].
package driver
