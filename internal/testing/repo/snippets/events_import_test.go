package snippets_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/receipt"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// An oldEvent is an event of another event store.
type oldEvent struct {
	Position, Type, Stream string
	Data                   []byte
	Time                   time.Time
}

type oldEventReader func(ctx context.Context, after string) ([]oldEvent, error)

// importIntoLog is a copy from eventlog/example_import_test.go.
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

// oldEvents have gaps between their positions, and are sorted neither by stream nor by time.
var oldEvents = []oldEvent{
	{"8", "order-placed", "b", []byte(`{"item":"pen"}`), time.Date(2020, time.May, 2, 0, 0, 0, 0, time.UTC)},
	{"10", "order-placed", "a", []byte(`{"item":"book"}`), time.Date(2020, time.May, 1, 0, 0, 0, 0, time.UTC)},
	{"15", "invoice-created", "b", []byte(`{"Cents":250}`), time.Date(2020, time.May, 3, 0, 0, 0, 0, time.UTC)},
}

func readInBatches(events []oldEvent, size int) oldEventReader {
	return func(_ context.Context, after string) ([]oldEvent, error) {
		first := 1 + slices.IndexFunc(events, func(e oldEvent) bool { return e.Position == after })
		return events[first:min(first+size, len(events))], nil
	}
}

func TestEventsImportResumes(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	log := newOrderLog(t, db)
	require.NoError(t, importIntoLog(ctx, db, europe, readInBatches(oldEvents[:1], 2)))
	loseConnection := func(context.Context, string) ([]oldEvent, error) { return nil, io.EOF }
	require.ErrorIs(t, importIntoLog(ctx, db, europe, loseConnection), io.EOF)
	require.NoError(t, importIntoLog(ctx, db, europe, readInBatches(oldEvents, 2)), "the old store has grown")
	require.NoError(t, importIntoLog(ctx, db, europe, readInBatches(oldEvents, 1)), "the batches have another size")

	var imported []oldEvent
	for e, err := range log.Events(ctx, 0, eventlog.Filter{}) {
		require.NoError(t, err)
		require.Less(t, len(imported), len(oldEvents))
		imported = append(imported, oldEvent{oldEvents[e.Number].Position, e.Type, e.Source, e.Content, e.Occurred})
	}
	assert.Equal(t, oldEvents, imported)
}
