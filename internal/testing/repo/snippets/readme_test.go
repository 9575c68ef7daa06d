package snippets_test

import (
	"context"
	"log"
	"testing"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// consumeAsInReadme is one start of a consumer that gets one message.
func consumeAsInReadme(t *testing.T, msg *brokerMessage, order Order) {
	ctx := t.Context()

	// import "github.com/countersign/countersign/once", ".../countersign/occurrence" and ".../countersign/store/sqlite"
	db, err := sqlite.Open(ctx, "shop.db", nil) // or postgres.Open, mongo.Open
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	// msg comes from your broker, and order is decoded from msg.Body
	answer, err := once.Do(ctx, db, once.Message{Handler: "reserve-stock", ID: msg.ID, Body: msg.Body, PublishedAt: msg.PublishedAt},
		func(ctx context.Context, tx *sqlite.Tx) (Confirmation, error) {
			if _, err := tx.SQL.ExecContext(ctx, "UPDATE stock SET quantity = quantity - 1 WHERE item = ?", order.Item); err != nil {
				return Confirmation{}, err
			}
			// a job for a worker, after the commit
			_, err := SendInvoice.Record(ctx, tx, Invoice{Order: order.ID}, &occurrence.RecordOptions{ID: order.ID})
			return Confirmation{Order: order.ID}, err // the answer to this delivery and to every later one
		})
	switch {
	case once.AckSafe(err): // handled now or before, or refused for good
		log.Println(answer.Order, err)
		msg.Ack()
	case once.IsDeadLetter(err): // can never be handled: for example, the id belongs to another message
		msg.Reject()
	default: // not handled, or not known: deliver it again
		msg.Retry()
	}
}

func TestReadmeConsumer(t *testing.T) {
	t.Chdir(t.TempDir())
	deliver := func(item string) string {
		msg := &brokerMessage{ID: "message-1", Body: []byte(item)}
		consumeAsInReadme(t, msg, Order{ID: "order-42", Item: item})
		return msg.told
	}
	assert.Equal(t, "retry", deliver("book"), "the table is missing")

	db, err := sqlite.Open(t.Context(), "shop.db", nil)
	require.NoError(t, err)
	defer db.Close()
	_, err = db.DB().ExecContext(t.Context(), stockTable)
	require.NoError(t, err)

	assert.Equal(t, "ack", deliver("book"))
	assert.Equal(t, "ack", deliver("book"))
	assert.Equal(t, "reject", deliver("pen"))
	assert.Equal(t, 9, queryNumber(t, db.DB(), "SELECT quantity FROM stock"))
	countersigntest.Jobs[Invoice](t, db, "send-invoice", 1)
}
