package eventlog_test

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/sqlite"
)

// A rowUpdater writes your rows for one event.
type rowUpdater func(context.Context, *sqlite.Tx, eventlog.Recorded) error

// readLog reads the log in its order until ctx ends. Pass it to service.Add, in every process.
//
// If you reset the cursor to rebuild your rows, restart a process, or the loop waits for the next event. You get an
// *eventlog.IncarnationError if the namespace was dropped, and an *eventlog.AheadError if a restore has lost events
// that you have seen.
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

// applyPage writes the rows of the next events, and moves the cursor. The table log_cursor has one row, whose columns
// start at 0. The result says what to wait for.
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

// A reader that needs the order of the whole log commits its rows together with a cursor of its own.
func Example_cursor() {
	ctx, stop := context.WithCancel(context.Background())
	folder, err := os.MkdirTemp("", "example-")
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = os.RemoveAll(folder) }()
	db, err := sqlite.Open(ctx, filepath.Join(folder, "shop.db"), nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	const tables = `CREATE TABLE log_cursor (next BIGINT, incarnation BIGINT); INSERT INTO log_cursor VALUES (0, 0);
		CREATE TABLE arrivals (sources TEXT); INSERT INTO arrivals VALUES ('')`
	if _, err := db.DB().ExecContext(ctx, tables); err != nil {
		log.Fatal(err)
	}
	types := []eventlog.EventType{{ID: "placed", Schema: []byte("true")}}
	if _, err := db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "shop", Types: types}); err != nil {
		log.Fatal(err)
	}
	ns := countersign.Namespace{EventStore: "shop", Name: "europe"}
	_, err = eventlog.NewClient(db, eventlog.Log(ns)).AppendMany(ctx, []eventlog.Event{
		{Type: "placed", Source: "order-2", Content: []byte("{}")},
		{Type: "placed", Source: "order-1", Content: []byte("{}")},
	})
	if err != nil {
		log.Fatal(err)
	}

	addArrival := func(ctx context.Context, tx *sqlite.Tx, e eventlog.Recorded) error {
		_, err := tx.SQL.ExecContext(ctx, "UPDATE arrivals SET sources = trim(sources || ' ' || ?)", e.Source)
		return err
	}
	var running sync.WaitGroup
	running.Go(func() { _ = readLog(ctx, db, ns, addArrival) })
	defer running.Wait()
	defer stop()

	var sources string
	for sources == "" { // both events are in the first page
		time.Sleep(10 * time.Millisecond)
		if err := db.DB().QueryRowContext(ctx, "SELECT sources FROM arrivals").Scan(&sources); err != nil {
			log.Fatal(err)
		}
	}
	fmt.Println(sources)
	// Output: order-2 order-1
}
