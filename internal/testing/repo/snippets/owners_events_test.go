package snippets_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// copyToLog is a copy from durable/example_log_test.go.
func copyToLog[S, C, E any](ctx context.Context, log *eventlog.Client, m durable.Machine[S, C, E], owner string, events []E) error {
	for _, event := range events {
		content, err := m.Codecs[0].Encode(&event)
		if err != nil {
			return err
		}
		copied := eventlog.Event{Type: "owner-changed", Generation: m.Version, Source: owner, Content: content}
		if _, err := log.Append(ctx, copied); err != nil {
			return err
		}
	}
	return nil
}

func TestOwnersCopyToTheLog(t *testing.T) {
	db := openShop(t, changesTable)
	_, err := db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "owner-changed", Schema: []byte("true")}}})
	require.NoError(t, err)
	log := eventlog.NewClient(db, eventlog.Log(europe))
	for _, owner := range []string{"order-2", "order-2", "order-1"} {
		require.NoError(t, db.InTx(t.Context(), func(ctx context.Context, tx *sqlite.Tx) error {
			_, events, err := newOrderHost(tx).HandleEvents(ctx, durable.Grant{Owner: owner}, durable.Inbox{ID: "1"}, Pay{Cents: 1999})
			require.NoError(t, err)
			return copyToLog(ctx, log.In(tx), orderMachine, owner, events)
		}))
	}
	var sources []string
	for e, err := range log.Events(t.Context(), 0, eventlog.Filter{}) {
		require.NoError(t, err)
		var event Event
		require.NoError(t, orderMachine.Codecs[0].Decode(e.Content, &event))
		assert.Equal(t, Paid{Cents: 1999}, event)
		sources = append(sources, e.Source)
	}
	assert.Equal(t, []string{"order-2", "order-1"}, sources)
}

func importPaidOrder(ctx context.Context, orders *orderHost) error {
	history := []Event{Added{Item: "book"}, Paid{Cents: 1999}} // the whole stream, read from your old store
	err := orders.Import(ctx, "order-42", history)
	return err
}

func TestOwnersImport(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	orders := newOrderHost(db)
	for range 2 {
		require.NoError(t, importPaidOrder(ctx, orders))
	}
	assert.EqualValues(t, 2, readPosition(t, db, "order-42"))
	assert.Equal(t, "reject", deliverCommand(ctx, orders, newCommandMessage("message-1", time.Now(), Pay{})))
}
