package snippets_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"strconv"
	"testing"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type StockEvent struct {
	Type, Item string
	Left       int
}

func stock(_ string, r durable.Record) (*proof.Fact, error) { // the first argument is the owner
	var e StockEvent
	if err := json.Unmarshal(r.Payload.Bytes, &e); err != nil {
		return nil, err
	}
	switch e.Type {
	case "item-added":
		return &proof.Fact{Type: proof.Create, EntityID: e.Item, Value: strconv.Itoa(e.Left)}, nil
	case "item-sold":
		return &proof.Fact{Type: proof.Amend, EntityID: e.Item, Value: strconv.Itoa(e.Left)}, nil
	}
	return nil, nil // the event changes nothing here
}

func TestProjectionsEntities(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	commit := newCommit("shelf-1", `{"Type":"item-added","Item":"cup","Left":12}`, `{"Type":"item-sold","Item":"cup","Left":11}`, `{}`)
	ctx := newContextUntil(t, func(ctx context.Context) error {
		done, err := db.CommitOwner(ctx, commit) // Host.Handle has the same result
		if err != nil {
			return err
		}
		err = projection.Wait(ctx, db, "stock", "shelf-1", done.Through) // use a context with a time limit
		return err
	})

	// in a process of its own, or in a goroutine: it runs until ctx ends
	err := projection.New(db, "stock", stock, projection.Options{Logger: slog.Default()}).Run(ctx)
	require.ErrorIs(t, err, context.Canceled)

	ctx = t.Context()
	shelf, err := projection.Read(ctx, db, "stock", "shelf-1") // Entries, and the position up to which they are complete
	require.NoError(t, err)
	assert.Equal(t, []proof.Entry{{EntityID: "cup", Value: "11"}}, shelf.Entries)

	var shown []string
	show := func(report proof.Report, err error) {
		require.NoError(t, err)
		shown = append(shown, fmt.Sprintf("%s is %s", report.Owner, report.Health))
	}
	report, err := projection.Reconcile(ctx, db, "stock", stock, "shelf-1") // one owner
	show(report, err)

	for report, err := range projection.ReconcileAll(ctx, db, "stock", stock) {
		show(report, err)
	}
	assert.Equal(t, []string{"shelf-1 is healthy", "shelf-1 is healthy"}, shown)
}

func TestProjectionsOwnTables(t *testing.T) {
	db := openShop(t, "CREATE TABLE sales (owner TEXT, item TEXT)")
	done, err := db.CommitOwner(t.Context(), newCommit("order-42", `{"Item":"book"}`, `{"Item":"book"}`))
	require.NoError(t, err)
	ctx := newContextUntil(t, func(ctx context.Context) error { return projection.Wait(ctx, db, "sales", "order-42", done.Through) })

	p := projection.NewTx(db, "sales", func(ctx context.Context, tx *sqlite.Tx, owner string, records []durable.Record) error {
		if len(records) == 0 { // the owner was erased
			_, err := tx.SQL.ExecContext(ctx, "DELETE FROM sales WHERE owner = ?", owner)
			return err
		}
		for _, r := range records {
			sold, err := orderMachine.Decode(owner, r) // the event, also if an older version has written it
			if err != nil {
				return err
			}
			if _, err := tx.SQL.ExecContext(ctx, "INSERT INTO sales (owner, item) VALUES (?, ?)", owner, sold.Item); err != nil {
				return err
			}
		}
		return nil
	}, projection.Options{})
	err = p.Run(ctx)
	require.ErrorIs(t, err, context.Canceled)
	assert.Equal(t, 2, queryNumber(t, db.DB(), "SELECT count(*) FROM sales WHERE item = 'book'"))

	_, err = db.EraseOwner(t.Context(), durable.EndOwner{Owner: "order-42", Operator: "ann"})
	require.NoError(t, err)
	require.NoError(t, p.CatchUp(t.Context()))
	assert.Zero(t, queryNumber(t, db.DB(), "SELECT count(*) FROM sales"))
}

func TestProjectionsFeed(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	var next uint64
	var refreshed []string
	refresh := func(owner string, position uint64) {
		refreshed = append(refreshed, fmt.Sprint(owner, " at ", position))
	}
	readFeed := func() error {
		for m, err := range projection.Moves(ctx, db, next) {
			if err != nil {
				return err
			}
			refresh(m.Owner, m.Position)
			next = m.Number + 1
		}
		return nil
	}
	for _, owner := range []string{"shelf-1", "shelf-2"} {
		_, err := db.CommitOwner(ctx, newCommit(owner, "{}"))
		require.NoError(t, err)
		require.NoError(t, readFeed())
	}
	assert.Equal(t, []string{"shelf-1 at 1", "shelf-2 at 1"}, refreshed)
}
