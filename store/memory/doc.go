// Package memory is a backend in the memory of one process, for tests and for work that may be lost. It has no place for rows of
// your own.
//
// Start with [New], which returns a [Store]. Its method InTx runs a function with a [Tx]:
//
//	db := memory.New()
//	err := db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
//		return tx.Record(ctx, "send-invoice", order.ID, order)
//	})
//
// The guide is docs/run/databases.md. For a test with its own clock and faults, use
// [github.com/countersign/countersign/countersigntest.Memory].
//
// A store is safe for concurrent use. Several stores can share a [Medium], as processes share a database.
//
// # Methods
//
// [Store] and [Tx] are aliases, so go doc shows their methods in package [kv]. Package
// [github.com/countersign/countersign/store] lists those for messages, jobs, owners, events and operators:
//
//	go doc github.com/countersign/countersign/store/driver/kv Tx.Record
//	go doc github.com/countersign/countersign/store
package memory
