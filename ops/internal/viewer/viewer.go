// Package viewer tells package ops for whom the console asks, and refuses a wrapper that is meant to hide tenants. It
// reads no record, so the console may import it.
package viewer

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/storereader"
)

// A Console is the db that the console passes to the functions of package ops. They take the Backend out before they
// call it, so a Console is no wrapper. View.Shows in package record says which records it shows.
type Console struct {
	store.Backend
	port.Carrier                         // of the Backend
	Tenant       string                  // empty shows all records
	ShowsOwner   func(owner string) bool // nil shows none
}

// ErrHiddenQueues refuses a wrapper that is meant to hide tenants. It can hide only their jobs, so its operators would
// see and erase the other records of all tenants.
var ErrHiddenQueues = &countersign.MalformedError{
	Field:  "store",
	Reason: "is a wrapper whose ListQueues leaves out a queue, which does not hide a tenant: pass the whole store, and set console.Options.Tenant",
}

// CheckQueues returns [ErrHiddenQueues] if the ListQueues of db leaves out a queue of a store that it leads to. It
// reads nothing if db is no wrapper.
func CheckQueues(ctx context.Context, db store.Backend) error {
	if port.IsUnwrapped(db) {
		return nil
	}
	missing, err := findUnlistedQueues(ctx, db)
	if err != nil || len(missing) == 0 {
		return err
	}
	// A queue that was created between the two reads is missing only once.
	again, err := findUnlistedQueues(ctx, db)
	if slices.ContainsFunc(missing, func(s countersign.Scope) bool { return slices.Contains(again, s) }) {
		return ErrHiddenQueues
	}
	return err
}

func findUnlistedQueues(ctx context.Context, db store.Backend) ([]countersign.Scope, error) {
	engine, isEngine := port.Of(db).(inspect.Port)
	if !isEngine {
		return nil, nil
	}
	listed, err := db.ListQueues(ctx)
	if err != nil {
		return nil, err
	}
	isListed := map[countersign.Scope]bool{}
	for _, scope := range listed {
		isListed[scope] = true
	}
	all, err := storereader.New(engine).ListQueues(ctx)
	return slices.DeleteFunc(all, func(s countersign.Scope) bool { return isListed[s] }), err
}
