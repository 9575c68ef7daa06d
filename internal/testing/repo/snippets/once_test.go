package snippets_test

import (
	"context"
	"encoding/json"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/mongotest"
	"github.com/countersign/countersign/countersigntest/postgrestest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

// import "github.com/countersign/countersign", ".../countersign/once" and ".../countersign/store/sqlite"

type Order struct{ ID, Item string }

type Confirmation struct{ Order string }

type Shop struct{ db *sqlite.Store } // from sqlite.Open(ctx, "shop.db", nil)

func (s *Shop) Reserve(ctx context.Context, id string, body []byte, sentAt time.Time) (Confirmation, error) {
	var order Order
	if err := json.Unmarshal(body, &order); err != nil {
		return Confirmation{}, &countersign.MalformedError{Field: "order", Reason: "is not JSON"}
	}
	message := once.Message{Handler: "reserve-stock", ID: id, Body: body, PublishedAt: sentAt}
	return once.Do(ctx, s.db, message, func(ctx context.Context, tx *sqlite.Tx) (Confirmation, error) {
		_, err := tx.SQL.ExecContext(ctx, "UPDATE stock SET quantity = quantity - 1 WHERE item = ?", order.Item)
		return Confirmation{Order: order.ID}, err
	})
}

func TestOnceSQLite(t *testing.T) {
	db := openShop(t, stockTable)
	shop := &Shop{db: db}
	for range 2 {
		answer, err := shop.Reserve(t.Context(), "message-1", []byte(`{"ID":"order-42","Item":"book"}`), time.Now())
		require.NoError(t, err)
		assert.Equal(t, "order-42", answer.Order)
	}
	assert.Equal(t, 9, queryNumber(t, db.DB(), "SELECT quantity FROM stock"))
}

// consume returns what the broker was told.
func consume(ctx context.Context, shop *Shop, delivery *brokerMessage, sentAt time.Time) string {
	_, err := shop.Reserve(ctx, delivery.ID, delivery.Body, sentAt)
	switch {
	case once.AckSafe(err): // handled or refused, now or earlier
		delivery.Ack()
	case once.IsDeadLetter(err): // can never be handled
		delivery.Reject()
	default: // the handler or the database failed
		delivery.Retry()
	}
	return delivery.told
}

func TestOnceTellsTheBroker(t *testing.T) {
	ctx := t.Context()
	shop := &Shop{db: openShop(t, stockTable)}
	sentAt := time.Now()
	deliver := func(id, body string) string {
		delivery := &brokerMessage{ID: id, Body: []byte(body)}
		return consume(ctx, shop, delivery, sentAt)
	}
	assert.Equal(t, "ack", deliver("message-1", `{"Item":"book"}`))
	assert.Equal(t, "reject", deliver("message-1", `{"Item":"pen"}`))
	assert.Equal(t, "reject", deliver("message-2", "{"))

	_, err := shop.db.DB().ExecContext(ctx, "DROP TABLE stock")
	require.NoError(t, err)
	assert.Equal(t, "retry", deliver("message-3", `{"Item":"book"}`))
}

func reserveOnPostgres(ctx context.Context, db *postgres.Store, message once.Message, order Order) (Confirmation, error) {
	answer, err := once.Do(ctx, db, message, func(ctx context.Context, tx *postgres.Tx) (Confirmation, error) {
		_, err := tx.PGX.Exec(ctx, "UPDATE stock SET quantity = quantity - 1 WHERE item = $1", order.Item)
		return Confirmation{Order: order.ID}, err
	})
	return answer, err
}

func TestOncePostgres(t *testing.T) {
	ctx := t.Context()
	db := postgrestest.New(t, "").Open()
	_, err := db.Pool().Exec(ctx, stockTable)
	require.NoError(t, err)
	appDB := postgres.OpenDB(db.Pool())
	defer appDB.Close()
	order := Order{ID: "order-42", Item: "book"}

	message := once.Message{Handler: "reserve-stock", ID: "with pgx"}
	for range 2 {
		answer, err := reserveOnPostgres(ctx, db, message, order)
		require.NoError(t, err)
		assert.Equal(t, order.ID, answer.Order)
	}
	assert.Equal(t, 9, queryNumber(t, appDB, "SELECT quantity FROM stock"))

	msg := once.Message{Handler: "reserve-stock", ID: "with database/sql"}
	for range 2 {
		answer, err := once.Do(ctx, db.OnSQL(appDB), msg, func(ctx context.Context, tx *postgres.SQLTx) (Confirmation, error) {
			_, err := tx.SQL.ExecContext(ctx, "UPDATE stock SET quantity = quantity - 1 WHERE item = $1", order.Item)
			return Confirmation{Order: order.ID}, err
		})
		require.NoError(t, err)
		assert.Equal(t, order.ID, answer.Order)
	}
	assert.Equal(t, 8, queryNumber(t, appDB, "SELECT quantity FROM stock"))
}

func reserveOnMongo(ctx context.Context, db *mongo.Store, message once.Message, order Order) (Confirmation, error) {
	stock := db.Database().Collection("stock")

	answer, err := once.Do(ctx, db, message, func(ctx context.Context, _ *mongo.Tx) (Confirmation, error) {
		_, err := stock.UpdateOne(ctx, bson.M{"_id": order.Item}, bson.M{"$inc": bson.M{"quantity": -1}})
		return Confirmation{Order: order.ID}, err
	})
	return answer, err
}

func TestOnceMongo(t *testing.T) {
	ctx := t.Context()
	db := mongotest.New(t, "").Open()
	_, err := db.Database().Collection("stock").InsertOne(ctx, bson.M{"_id": "book", "quantity": 10})
	require.NoError(t, err)
	order := Order{ID: "order-42", Item: "book"}
	message := once.Message{Handler: "reserve-stock", ID: "message-1"}

	for range 2 {
		answer, err := reserveOnMongo(ctx, db, message, order)
		require.NoError(t, err)
		assert.Equal(t, order.ID, answer.Order)
		assert.NoError(t, db.Database().Collection("stock").FindOne(ctx, bson.M{"quantity": 9}).Err())
	}
}

func TestOnceRefusal(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	message := once.Message{Handler: "reserve-stock", ID: "message-1"}
	_, err := once.Do(t.Context(), db, message, func(context.Context, *memory.Tx) (Confirmation, error) {
		return Confirmation{}, once.Refuse(errors.New("the order was cancelled"))
	})
	assert.ErrorContains(t, err, "the order was cancelled")
	assert.True(t, once.AckSafe(err))
}

func TestOnceTransactionWithoutMessage(t *testing.T) {
	ctx := t.Context()
	db := openShop(t, stockTable)
	commit := newCommit("order-42", "placed")

	err := db.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error {
		if _, err := tx.SQL.ExecContext(ctx, "UPDATE stock SET quantity = quantity - 1 WHERE item = 'book'"); err != nil {
			return err
		}
		_, err := tx.CommitOwner(ctx, commit) // the library's own records, in the same transaction
		return err
	})
	require.NoError(t, err)
	assert.Equal(t, 9, queryNumber(t, db.DB(), "SELECT quantity FROM stock"))
	assert.EqualValues(t, 1, readPosition(t, db, "order-42"))
}

func TestOnceInJob(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	require.NoError(t, occurrence.RecordFollowUp(t.Context(), db, "send-invoice", "order-42", nil))
	writeInvoice := func(context.Context, *memory.Tx) (string, error) { return "invoice-1", nil }
	w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	w.Handle("send-invoice", func(ctx context.Context, job occurrence.Claimed) error {
		_, err := once.Do(ctx, db, job.OnceMessage("send-invoice"), writeInvoice)
		return err
	})
	done := countersigntest.Work(t, w).Done
	require.Len(t, done, 1)
	assert.Equal(t, "invoice-1", countersigntest.Answer[string](t, db, "send-invoice", done[0].ID))
}
