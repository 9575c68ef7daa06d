package viewer

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/store"
)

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

func findUnlistedQueues(ctx context.Context, db store.Backend) (missing []countersign.Scope, _ error) {
	isListed := map[countersign.Scope]bool{}
	ports, err := port.Follow(ctx, db, port.ListQueues, func(ctx context.Context) error {
		listed, err := db.ListQueues(ctx)
		for _, scope := range listed {
			isListed[scope] = true
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	if len(ports) == 0 { // the wrapper has answered by itself
		p, err := inspect.ReachJobs(ctx, db)
		if err != nil && !port.IsHidden(err) {
			return nil, err
		}
		ports = []port.Port{p}
	}
	for _, p := range ports {
		engine, isEngine := p.(inspect.Port)
		if !isEngine {
			continue
		}
		all, err := engine.NewReader().ListQueues(ctx)
		if err != nil {
			return nil, err
		}
		missing = append(missing, slices.DeleteFunc(all, func(s countersign.Scope) bool { return isListed[s] })...)
	}
	return missing, nil
}
