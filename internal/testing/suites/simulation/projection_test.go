package simulation

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
)

const (
	projectionName = "rows"
	entitiesName   = "entities"
)

// project keeps a row in the user's tables for each record of each owner. Most processes do that in pages, and
// take over from the others.
func (w *world) project(ctx context.Context, p *process) error {
	apply := func(_ context.Context, tx *userTx, owner string, records []durable.Record) error {
		tx.write(func() { w.insertRows(owner, records) })
		return nil
	}
	applyPage := func(_ context.Context, tx *userTx, page []projection.News) error {
		for _, news := range page {
			tx.write(func() { w.insertRows(news.Owner, news.Records) })
		}
		return nil
	}
	options := projection.Options{Concurrency: 1, Lease: lease, Logger: silent}
	for {
		rows := projection.NewTxPages(p, projectionName, applyPage, options)
		if w.roll(p.name+" pages", 3) == 0 {
			rows = projection.NewTx(p, projectionName, apply, options)
		}
		err := rows.Run(ctx)
		if _, isDropped := errors.AsType[*eventlog.UnknownObserverError](err); !isDropped {
			return err
		}
	}
}

// largeValue makes two entities so large that their checkpoint has pages.
var largeValue = strings.Repeat("v", 9<<10)

// entityFacts creates two entities, and amends them in turn.
func entityFacts(_ string, r durable.Record) (*proof.Fact, error) {
	fact := &proof.Fact{Type: proof.Amend, EntityID: fmt.Sprint(r.Position % 2), Value: string(r.Payload.Bytes) + largeValue}
	if r.Position <= 2 {
		fact.Type = proof.Create
	}
	return fact, nil
}

// projectEntities runs a projection that keeps its entities in the store.
func (w *world) projectEntities(ctx context.Context, p *process) error {
	return projection.New(p, entitiesName, entityFacts, projection.Options{Concurrency: 1, Lease: lease, Logger: silent}).Run(ctx)
}

// wrongEntities says how the entities of an owner differ from its history, or returns "".
func (w *world) wrongEntities(ctx context.Context, head durable.Head) string {
	if head.Erased {
		left, err := projection.Read(ctx, w.db, entitiesName, head.Owner)
		if err != nil || len(left.Entries) > 0 {
			return fmt.Sprintf("the erased %s has %d entities (error: %v)", head.Owner, len(left.Entries), err)
		}
		return ""
	}
	report, err := projection.Reconcile(ctx, w.db, entitiesName, entityFacts, head.Owner)
	if err != nil || report.Health != proof.Healthy {
		return fmt.Sprintf("the entities of %s are %s (error: %v)", head.Owner, report.Health, err)
	}
	return ""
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
		if wrong := w.wrongEntities(ctx, progress.Head); wrong != "" {
			return wrong
		}
		pending, _ := w.db.ReadPending(ctx, durable.ReadPending{Owner: owner})
		if len(pending) > 0 {
			return owner + " has effects to publish"
		}
	}
	return ""
}
