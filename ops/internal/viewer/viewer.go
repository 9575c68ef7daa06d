// Package viewer tells package ops for whom the console asks, and refuses a wrapper that is meant to hide tenants. It
// reads no record, so the console may import it.
package viewer

import (
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/store"
)

// A Console is the db that the console passes to the functions of package ops. They take the Backend out before they
// call it, so a Console is no wrapper. View.Shows in package record says which records it shows.
type Console struct {
	store.Backend
	port.Carrier                         // of the Backend
	Tenant       string                  // empty shows all records
	ShowsOwner   func(owner string) bool // nil shows none
}
