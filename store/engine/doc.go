// Package engine carries out the library's requests on any database. It is only for authors of backends.
//
// Start with [New], which returns a [Store] on your [driver.Driver], and [InTx], which runs a function with a [Tx]. A backend
// embeds these two types:
//
//	type Store struct{ engine.Store }
//
//	db := &Store{engine.New(myDriver, engine.Options{})}
//
// [Exec] adds the statements of users to such a transaction. The guide is docs/core/backends.md.
//
// [github.com/countersign/countersign/store/engine/storeadmin] exports, imports and verifies a store.
//
// For each request, the engine reads the records that it depends on, asks a rule, and writes the rule's plan. The driver knows
// none of the domains. The domains, such as [Owners] and [Queues], are aliases of types in the packages below internal.
package engine
