package simulation

import (
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
)

const projectionName = "rows"

// project keeps a row in the user's tables for each record of each owner.
func (w *world) project(ctx context.Context, p *process) error {
	apply := func(_ context.Context, tx *userTx, owner string, records []durable.Record) error {
		tx.write(func() { w.insertRows(owner, records) })
		return nil
	}
	options := projection.Options{Concurrency: 1, Lease: lease, Logger: silent}
	for {
		err := projection.NewTx(p, projectionName, apply, options).Run(ctx)
		if _, isDropped := errors.AsType[*eventlog.UnknownObserverError](err); !isDropped {
			return err
		}
	}
}

// dropProjection tries to drop the projection and its rows, although runners are alive.
func (w *world) dropProjection(ctx context.Context, p *process) {
	err := p.InTx(ctx, func(ctx context.Context, tx *userTx) error {
		tx.write(func() {
			w.mu.Lock()
			defer w.mu.Unlock()
			clear(w.projected)
		})
		return tx.DropProjection(ctx, projectionName)
	})
	w.show("the operator drops the projection: %v", err)
}

// insertRows deletes the owner's rows if there are no records, which means that it was erased.
func (w *world) insertRows(owner string, records []durable.Record) {
	w.mu.Lock()
	rows := w.projected[owner]
	w.projected[owner] += uint64(len(records))
	if len(records) == 0 {
		delete(w.projected, owner)
	}
	w.mu.Unlock()
	if len(records) > 0 && records[0].Position != rows+1 {
		w.fail("the projection has %d rows of %s, and gets position %d", rows, owner, records[0].Position)
	}
}

// unfinishedOwner names an owner with effects to publish or records to project, or returns "".
func (w *world) unfinishedOwner(ctx context.Context) string {
	var names []string
	for n := range owners {
		names = append(names, ownerOf(n))
	}
	for _, o := range w.orderList {
		names = append(names, o.key)
	}
	for _, owner := range names {
		progress, err := w.db.ReadProgress(ctx, projection.ReadProgress{Projection: projectionName, Owner: owner})
		if _, unknown := errors.AsType[*durable.UnknownOwnerError](err); unknown {
			continue
		}
		want := progress.Head.Position
		if progress.Head.Erased {
			want = 0
		}
		w.mu.Lock()
		rows := w.projected[owner]
		w.mu.Unlock()
		if err != nil || rows != want {
			return fmt.Sprintf("the projection has %d rows of %s, want %d (error: %v)", rows, owner, want, err)
		}
		pending, _ := w.db.ReadPending(ctx, durable.ReadPending{Owner: owner})
		if len(pending) > 0 {
			return owner + " has effects to publish"
		}
	}
	return ""
}
