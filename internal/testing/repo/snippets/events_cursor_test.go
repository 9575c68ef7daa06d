package snippets_test

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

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

// addLogReader reads the log in its order, and commits the rows of each page together with a cursor. The table
// log_cursor has one row, whose columns start at 0. It returns the transaction that the reader repeats, for tests.
//
// If you reset the cursor to rebuild your rows, restart a process, or the loop waits for the next event. You get an
// *eventlog.IncarnationError if the namespace was dropped, and an *eventlog.AheadError if a restore has lost events
// that you have seen.
func addLogReader(
	service *app.Service, db *sqlite.Store, updateRows func(context.Context, *sqlite.Tx, eventlog.Recorded) error,
) func(context.Context, *sqlite.Tx) error {
	ns := europe
	var next eventlog.AwaitEvents
	applyPage := func(ctx context.Context, tx *sqlite.Tx) error {
		const lockCursor = "UPDATE log_cursor SET next = next RETURNING next, incarnation"
		request := eventlog.ReadEvents{Sequence: eventlog.Log(ns), Limit: 100}
		if err := tx.SQL.QueryRowContext(ctx, lockCursor).Scan(&request.From, &request.Incarnation); err != nil {
			return err
		}
		page, err := tx.ReadEvents(ctx, request)
		if err != nil {
			return err
		}
		for _, e := range page.Events {
			if err := updateRows(ctx, tx, e); err != nil {
				return err
			}
		}
		next = eventlog.AwaitEvents{Sequence: request.Sequence, From: page.Next, Incarnation: page.Incarnation}
		_, err = tx.SQL.ExecContext(ctx, "UPDATE log_cursor SET next = ?, incarnation = ?", page.Next, page.Incarnation)
		return err
	}
	service.Add(func(ctx context.Context) error {
		for ctx.Err() == nil {
			err := db.InTx(ctx, applyPage)
			if err == nil {
				err = db.AwaitEvents(ctx, next)
			}
			if err != nil && ctx.Err() == nil { // returning the error would stop the service
				slog.ErrorContext(ctx, "reading the event log failed", "error", err)
				time.Sleep(time.Second)
			}
		}
		return nil
	})
	return applyPage
}

func TestEventsOwnCursorWaitsAtAFailingEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := openShop(t, cursorTables)
		log := newOrderLog(t, db)
		var isRepaired atomic.Bool
		service := app.New(db, app.Options{})
		addLogReader(service, sqlite.StoreOf(db), func(ctx context.Context, tx *sqlite.Tx, e eventlog.Recorded) error {
			if e.Source == "b" && !isRepaired.Load() {
				return errors.New("the function has a bug")
			}
			return rankEvent(ctx, tx, e)
		})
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
