package eventlog_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/memory"
)

// An oldEvent is an event of another event store.
type oldEvent struct {
	Position, Type, Stream string
	Data                   []byte
	Time                   time.Time
}

// An oldEventReader returns the next events after a position of the other store, or none at its end.
type oldEventReader func(ctx context.Context, after string) ([]oldEvent, error)

// importIntoLog appends the events of another event store to the log, in batches. Each batch gets a receipt with its
// last old position, so a repetition goes on after the batches that are stored.
//
// Register the event types first, and set Subject on events with personal data.
func importIntoLog(ctx context.Context, db receipt.Store, ns countersign.Namespace, readOld oldEventReader) error {
	errDone := errors.New("no more events")
	for after := ""; ; {
		batch := receipt.Effect{Key: receipt.Key{Namespace: ns, Occurrence: "import", Effect: "after-" + after}}
		out, err := receipt.GetOrPropose(ctx, db, batch, func(ctx context.Context) (p receipt.Proposal, _ error) {
			old, err := readOld(ctx, after) // the next events in the old order: at most 1,000, and 12 MiB
			if err == nil && len(old) == 0 {
				return p, errDone
			}
			for _, e := range old {
				p.Events = append(p.Events, eventlog.Event{Type: e.Type, Source: e.Stream, Content: e.Data, Occurred: e.Time})
				p.Response = []byte(e.Position)
			}
			return p, err
		})
		if errors.Is(err, errDone) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("import the batch after %q: %w", after, err)
		}
		after = string(out.Receipt.Response)
	}
}

// An import from another event store can be repeated, and stores each event once.
func Example_import() {
	ctx := context.Background()
	db := memory.New()
	types := []eventlog.EventType{{ID: "placed", Schema: []byte("true")}}
	if _, err := db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "shop", Types: types}); err != nil {
		log.Fatal(err)
	}
	placedAt := time.Date(2020, time.May, 1, 0, 0, 0, 0, time.UTC)
	batchAfter := map[string][]oldEvent{
		"":  {{Position: "8", Type: "placed", Stream: "order-1", Data: []byte("{}"), Time: placedAt}},
		"8": {{Position: "10", Type: "placed", Stream: "order-2", Data: []byte("{}"), Time: placedAt}},
	}
	readOld := func(_ context.Context, after string) ([]oldEvent, error) { return batchAfter[after], nil }

	ns := countersign.Namespace{EventStore: "shop", Name: "europe"}
	for range 2 {
		if err := importIntoLog(ctx, db, ns, readOld); err != nil {
			log.Fatal(err)
		}
	}
	for e, err := range eventlog.NewClient(db, eventlog.Log(ns)).Events(ctx, 0, eventlog.Filter{}) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(e.Number, e.Source, e.Occurred.Format(time.DateOnly))
	}
	// Output:
	// 0 order-1 2020-05-01
	// 1 order-2 2020-05-01
}
