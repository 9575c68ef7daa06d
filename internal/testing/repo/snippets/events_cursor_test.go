package snippets_test

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/eventlog"
	sqlite "github.com/countersign/countersign/internal/testing/harness/recipe"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const cursorTables = `CREATE TABLE log_cursor (next BIGINT, incarnation BIGINT); INSERT INTO log_cursor VALUES (0, 0);
	CREATE TABLE ranks (source TEXT, number BIGINT, rank BIGINT)`

// rankEvent writes a row that depends on the rows of all other sources.
func rankEvent(ctx context.Context, tx *sqlite.Tx, e eventlog.Recorded) error {
	const insert = "INSERT INTO ranks VALUES (?, ?, (SELECT count(*) FROM ranks))"
	_, err := tx.SQL.ExecContext(ctx, insert, e.Source, e.Number)
	return err
}

// A rowUpdater writes your rows for one event.
type rowUpdater func(context.Context, *sqlite.Tx, eventlog.Recorded) error

// readLog is a copy from eventlog/example_cursor_test.go.
func readLog(ctx context.Context, db *sqlite.Store, ns countersign.Namespace, updateRows rowUpdater) error {
	for ctx.Err() == nil {
		var next eventlog.AwaitEvents
		err := db.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) (err error) {
			next, err = applyPage(ctx, tx, ns, updateRows)
			return err
		})
		if err == nil {
			err = db.AwaitEvents(ctx, next)
		}
		if err != nil && ctx.Err() == nil { // returning the error would stop the service
			slog.ErrorContext(ctx, "reading the event log failed", "error", err)
			time.Sleep(time.Second)
		}
	}
	return nil
}

// applyPage is a copy from eventlog/example_cursor_test.go.
func applyPage(ctx context.Context, tx *sqlite.Tx, ns countersign.Namespace, updateRows rowUpdater) (next eventlog.AwaitEvents, _ error) {
	const lockCursor = "UPDATE log_cursor SET next = next RETURNING next, incarnation"
	request := eventlog.ReadEvents{Sequence: eventlog.Log(ns), Limit: 100}
	if err := tx.SQL.QueryRowContext(ctx, lockCursor).Scan(&request.From, &request.Incarnation); err != nil {
		return next, err
	}
	page, err := tx.ReadEvents(ctx, request)
	if err != nil {
		return next, err
	}
	for _, e := range page.Events {
		if err := updateRows(ctx, tx, e); err != nil {
			return next, err
		}
	}
	_, err = tx.SQL.ExecContext(ctx, "UPDATE log_cursor SET next = ?, incarnation = ?", page.Next, page.Incarnation)
	return eventlog.AwaitEvents{Sequence: request.Sequence, From: page.Next, Incarnation: page.Incarnation}, err
}

func TestEventsOwnCursorWaitsAtAFailingEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := openShop(t, cursorTables)
		log := newOrderLog(t, db)
		var isRepaired atomic.Bool
		service := app.New(db, app.Options{})
		updateRows := func(ctx context.Context, tx *sqlite.Tx, e eventlog.Recorded) error {
			if e.Source == "b" && !isRepaired.Load() {
				return errors.New("the function has a bug")
			}
			return rankEvent(ctx, tx, e)
		}
		service.Add(func(ctx context.Context) error { return readLog(ctx, sqlite.StoreOf(db), europe, updateRows) })
		ctx, stop := newRunContext(t)
		ended := make(chan error, 1)
		go func() { ended <- service.Run(ctx) }()

		for _, source := range []string{"a", "b", "c"} {
			time.Sleep(time.Second)
			_, err := log.Append(ctx, eventlog.Event{Type: "order-placed", Source: source, Content: []byte("{}")})
			require.NoError(t, err)
		}
		time.Sleep(2 * time.Second)
		assert.Equal(t, 1, queryNumber(t, db.DB(), "SELECT count(*) FROM ranks"), "c does not overtake b")
		isRepaired.Store(true)
		time.Sleep(2 * time.Second)
		assert.Equal(t, 3, queryNumber(t, db.DB(), "SELECT count(*) FROM ranks WHERE rank = number"))
		stop()
		assert.NoError(t, <-ended)
	})
}
