package snippets_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type OrderState struct{ Items []string }
type Add struct{ Item string }   // a command
type Added struct{ Item string } // an event

var orderMachine = durable.Machine[OrderState, Add, Added]{
	IDPrefix: "order-", // of every order's id
	Version:  1,
	Apply: func(o OrderState, e Added) OrderState { // the state after an event
		o.Items = append(o.Items, e.Item)
		return o
	},
	Decide: func(o OrderState, c Add) (durable.Decision[Added], error) { // what a command does
		if len(o.Items) == 10 {
			return durable.Decision[Added]{}, errors.New("the order is full")
		}
		id := fmt.Sprint("reserve-", len(o.Items)) // each effect of an owner needs an id of its own
		return durable.Decision[Added]{
			Events:  []Added{{Item: c.Item}},
			Effects: []durable.EffectRequest{{ID: id, Kind: "stock.reserve", Payload: c}},
		}, nil
	},
}

// A commandMessage is a message with its decoded body.
type commandMessage struct {
	brokerMessage
	Payload durable.Payload // the body with its versions
	Command Add
}

func newAddBook(id string) *commandMessage {
	book := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("book")}
	return &commandMessage{brokerMessage{ID: id, Body: book.Bytes}, book, Add{Item: "book"}}
}

// newCommit returns the first commit of an owner.
func newCommit(owner string, events ...string) durable.Commit {
	var payloads []durable.Payload
	for _, e := range events {
		payloads = append(payloads, durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(e)})
	}
	return durable.Commit{Owner: owner, Create: true, Inbox: durable.Inbox{ID: "message-1"}, State: durable.Append(payloads...)}
}

func readPosition(t *testing.T, db durable.Store, owner string) uint64 {
	t.Helper()
	image, err := db.LoadOwner(t.Context(), durable.LoadOwner{Owner: owner})
	require.NoError(t, err)
	return image.Position
}

func TestOwnersHandle(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	orders := durable.NewHost(db, orderMachine, &durable.HostOptions{Create: true}) // the first commit creates the owner
	deliver := func(msg *commandMessage) string {
		inbox := durable.Inbox{ID: msg.ID, Fingerprint: durable.FingerprintPayload(msg.Payload)}
		res, err := orders.Handle(ctx, durable.Grant{Owner: "order-42"}, inbox, msg.Command)
		switch {
		case res.AckSafe(): // committed, by this call or by an earlier one
			msg.Ack()
		case durable.RefusesDelivery(err): // no redelivery can succeed
			msg.Reject()
		default:
			msg.Retry()
		}
		return msg.told
	}
	for _, id := range []string{"message-1", "message-1", "message-2"} {
		assert.Equal(t, "ack", deliver(newAddBook(id)))
	}
	countersigntest.Effects[Add](t, db, "order-42", "stock.reserve", 2)

	_, err := orders.Acquire(ctx, "order-42")
	require.NoError(t, err)
	assert.Equal(t, "retry", deliver(newAddBook("message-3")), "the grant has no fence")

	_, err = db.CloseOwner(ctx, durable.EndOwner{Owner: "order-42", Operator: "ann", Reason: "duplicate order"})
	require.NoError(t, err)
	assert.Equal(t, "reject", deliver(newAddBook("message-3")))
	assert.Equal(t, "ack", deliver(newAddBook("message-2")))
}

func TestOwnersAcquire(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	takeOver := func(msg *commandMessage) error {
		inbox := durable.Inbox{ID: msg.ID, Fingerprint: durable.FingerprintPayload(msg.Payload)}

		orders := durable.NewHost(db, orderMachine, nil)
		grant, err := orders.Acquire(ctx, "order-42") // once, when this process starts to work on the order
		if err != nil {
			return err
		}
		res, err := orders.Handle(ctx, grant, inbox, msg.Command)
		assert.True(t, res.AckSafe())
		return err
	}
	for _, id := range []string{"message-1", "message-1", "message-2"} {
		require.NoError(t, takeOver(newAddBook(id)))
	}
	assert.EqualValues(t, 2, readPosition(t, db, "order-42"))
}

func TestOwnersWithOwnRows(t *testing.T) {
	ctx := t.Context()
	db := openShop(t, stockTable)
	for i := range 11 { // one more than an order takes
		msg := newAddBook(fmt.Sprint("message-", i))

		_, err := once.Do(ctx, db, once.Message{Handler: "place-order", ID: msg.ID, Body: msg.Body}, func(ctx context.Context, tx *sqlite.Tx) (bool, error) {
			if _, err := tx.SQL.ExecContext(ctx, "UPDATE stock SET quantity = quantity - 1 WHERE item = ?", msg.Command.Item); err != nil {
				return false, err
			}
			orders := durable.NewHost(tx, orderMachine, &durable.HostOptions{Create: true})
			_, err := orders.Handle(ctx, durable.Grant{Owner: "order-42"}, durable.Inbox{ID: msg.ID, Fingerprint: durable.FingerprintPayload(msg.Payload)}, msg.Command)
			if durable.RefusesDelivery(err) {
				return false, once.Refuse(err) // otherwise the message would be redelivered for ever
			}
			return true, err
		})
		require.True(t, once.AckSafe(err), err)
	}
	assert.Zero(t, queryNumber(t, db.DB(), "SELECT quantity FROM stock"))
	assert.EqualValues(t, 10, readPosition(t, db, "order-42"))
}
