package eventlog_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/sqlite"
)

// A new read model catches up in pages. When WaitCaughtUp returns, its table is ready for readers.
func ExampleNewTxPageObserver() {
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
	if _, err := db.DB().ExecContext(ctx, "CREATE TABLE activity (source TEXT, type TEXT)"); err != nil {
		log.Fatal(err)
	}
	types := []eventlog.EventType{{ID: "placed", Schema: []byte("true")}}
	if _, err := db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "shop", Types: types}); err != nil {
		log.Fatal(err)
	}
	orders := eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "europe"})
	_, err = eventlog.NewClient(db, orders).AppendMany(ctx, []eventlog.Event{
		{Type: "placed", Source: "order-1", Content: []byte("{}")},
		{Type: "placed", Source: "order-2", Content: []byte("{}")},
	})
	if err != nil {
		log.Fatal(err)
	}

	activity, err := eventlog.NewTxPageObserver(db, func(ctx context.Context, tx *sqlite.Tx, page []eventlog.Delivery) error {
		for _, d := range page { // on a database server, send these statements as one batch
			if _, err := tx.SQL.ExecContext(ctx, "INSERT INTO activity VALUES (?, ?)", d.Source, d.Type); err != nil {
				return err
			}
		}
		return nil
	}, eventlog.ObserverOptions{Name: "activity", Sequence: orders})
	if err != nil {
		log.Fatal(err)
	}
	var running sync.WaitGroup
	running.Go(func() { _ = activity.Run(ctx) }) // in a service: service.Follow(activity)
	defer running.Wait()
	defer stop()

	if err := eventlog.WaitCaughtUp(ctx, db, eventlog.ObserverKey{Sequence: orders, Name: "activity"}); err != nil {
		log.Fatal(err)
	}
	var rows int
	err = db.DB().QueryRowContext(ctx, "SELECT count(*) FROM activity").Scan(&rows)
	fmt.Println(rows, err)
	// Output: 2 <nil>
}
