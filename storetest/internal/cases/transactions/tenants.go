package transactions

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// raceTenantsForAnOwner lets three tenants create one owner at once, two of them through the same handle. Their commits
// have the same inbox id, so that a loser could also pass for a duplicate.
func raceTenantsForAnOwner(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	if port.Of(s.Store.Backend) == nil {
		t.Logf("not run; a store that does not show package engine may ignore the tenants of owners")
		return
	}
	pool := s.DB.Pool()
	tenants := []countersign.Namespace{
		{EventStore: "hotels", Name: "alp"}, {EventStore: "hotels", Name: "sea"}, {EventStore: "hotels", Name: "sun"},
	}
	for round := range h.LimitRounds(12) {
		c := creation{
			owner:           fmt.Sprint("booking ", round),
			isInTransaction: round%2 == 1 && s.Met[suite.NeedTransactions],
			isEmpty:         round%3 == 2,
		}
		errs := make([]error, len(tenants))
		var running sync.WaitGroup
		start := make(chan struct{})
		for i, tenant := range tenants {
			running.Go(func() {
				defer suite.FailOnPanic(t)
				<-start
				_, errs[i] = session.RetryUntilDone(t.Context(), func() (struct{}, error) {
					return struct{}{}, c.send(t.Context(), pool(i), tenant)
				})
			})
		}
		close(start)
		running.Wait()
		winner := slices.Index(errs, nil)
		if winner < 0 {
			t.Fatalf("%+v: want one tenant to get the owner, got the errors %v", c, errs)
		}
		for i, tenant := range tenants {
			_, loadErr := s.Store.LoadOwner(t.Context(), durable.LoadOwner{Owner: c.owner, Tenant: tenant})
			if i == winner && loadErr != nil {
				t.Fatalf("%+v: want %s to read the owner that it has created, got the error %v", c, tenant.Name, loadErr)
			}
			if i != winner && (!isOtherTenant(errs[i]) || !isOtherTenant(loadErr)) {
				t.Fatalf("%+v: %s has created the owner, so want a *durable.OtherTenantError for the write and the read of %s, "+
					"got %v and %v", c, tenants[winner].Name, tenant.Name, errs[i], loadErr)
			}
		}
	}
}

// A creation is a way to create an owner.
type creation struct {
	owner           string
	isInTransaction bool
	isEmpty         bool // by CreateOwner instead of a commit
}

func (c creation) send(ctx context.Context, hd *session.Handle, tenant countersign.Namespace) error {
	if !c.isInTransaction {
		return c.sendTo(ctx, hd.Store, tenant)
	}
	return hd.Backend.(store.Transactor).Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
		return c.sendTo(ctx, tx, tenant)
	})
}

func (c creation) sendTo(ctx context.Context, s durable.Store, tenant countersign.Namespace) error {
	if c.isEmpty {
		_, err := s.CreateOwner(ctx, durable.CreateOwner{Owner: c.owner, Mode: durable.EventHistory, Tenant: tenant})
		return err
	}
	_, err := s.CommitOwner(ctx, durable.Commit{
		Owner: c.owner, Create: true, Inbox: durable.Inbox{ID: "request 1"},
		State: sample.StateOf(durable.EventHistory, tenant.Name), Label: &durable.OwnerLabel{Tenant: tenant},
	})
	return err
}

func isOtherTenant(err error) bool { return errors.As(err, new(*durable.OtherTenantError)) }
