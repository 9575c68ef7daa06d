// Package ledger has the cases of the ledger of deliveries: its requests, the gate that uses them, and dead letters. It opens the
// store with package session.
package ledger
