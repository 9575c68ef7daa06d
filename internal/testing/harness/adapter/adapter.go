// Package adapter lets a store of the engine pass for an adapter, which has only public interfaces. Without it, the
// library would refuse a test's type that embeds such an interface, as a wrapper that hides the engine.
package adapter

import (
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
)

// Of returns a store or a transaction with only the methods of [store.Backend].
func Of(db store.Backend) store.Backend {
	return struct {
		store.Backend
		port.Carrier
	}{db, port.Pass(nil)}
}

// OfTx returns a transaction with only the methods of [once.Tx].
func OfTx(tx once.Tx) once.Tx {
	return struct {
		once.Tx
		port.Carrier
	}{tx, port.Pass(nil)}
}
