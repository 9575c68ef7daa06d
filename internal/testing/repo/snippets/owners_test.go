package snippets_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type OrderState struct {
	Items  []string
	IsPaid bool
}

type (
	Command any
	Add     struct{ ChangeID, Item string }
	Remove  struct{ ChangeID, Item string }
	Pay     struct{ Cents int }

	Event   any
	Added   struct{ Item string }
	Removed struct{ Item string }
	Paid    struct{ Cents int }
)

var orderMachine = durable.Machine[OrderState, Command, Event]{
	IDPrefix: "order-", // of every order's id
	Version:  1,        // of the events
	Codecs:   []durable.Codec{durable.Types(2, map[string]Event{"added": Added{}, "removed": Removed{}, "paid": Paid{}})},
	Apply:    apply,
	Decide:   decide,
}

func apply(o OrderState, event Event) OrderState {
	switch e := event.(type) {
	case Added:
		o.Items = append(o.Items, e.Item)
	case Removed:
		o.Items = slices.DeleteFunc(o.Items, func(item string) bool { return item == e.Item })
	case Paid:
		o.IsPaid = true
	}
	return o
}

func decide(o OrderState, command Command) (d durable.Decision[Event], err error) {
	switch c := command.(type) {
	case Add:
		if !slices.Contains(o.Items, c.Item) { // otherwise the command changes nothing
			d.Events = []Event{Added{Item: c.Item}}
			d.Effects = []durable.EffectRequest{{ID: c.ChangeID, Kind: "stock.reserve", Payload: c}}
		}
	case Remove:
		if slices.Contains(o.Items, c.Item) {
			d.Events = []Event{Removed{Item: c.Item}}
			d.Effects = []durable.EffectRequest{{ID: c.ChangeID, Kind: "stock.release", Payload: c}}
		}
	case Pay:
		d.Events = []Event{Paid(c)}
	default: // during a deployment, a newer process may know it
		return d, durable.NotYet(fmt.Errorf("unknown command %T", c))
	}
	if o.IsPaid {
		return d, errors.New("the order is paid") // with an error, the decision is dropped
	}
	return d, nil
}

type orderHost = durable.Host[OrderState, Command, Event]

// A commandMessage is a message with its decoded body.
type commandMessage struct {
	brokerMessage
	Payload  durable.Payload // the body with its versions
	OrderID  string
	Command  Command
	Commands []Command
}

func newCommandMessage(id string, published time.Time, commands ...Command) *commandMessage {
	body := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: fmt.Appendf(nil, "%#v", commands)}
	return &commandMessage{brokerMessage{ID: id, Body: body.Bytes, PublishedAt: published}, body, "order-42", commands[0], commands}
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

func newOrderHost(db durable.Store) *orderHost {
	orders := durable.NewHost(db, orderMachine, &durable.HostOptions{Create: true})
	return orders
}

// deliverCommandOnce returns what the broker was told.
func deliverCommandOnce(ctx context.Context, db once.Database[*sqlite.Tx], msg *commandMessage) string {
	message := once.Message{Handler: "command-order", ID: msg.ID, Body: msg.Body, PublishedAt: msg.PublishedAt}
	_, err := once.Do(ctx, db, message, func(ctx context.Context, tx *sqlite.Tx) (bool, error) {
		orders := durable.NewHost(tx, orderMachine, &durable.HostOptions{Create: true}) // the first commit creates the owner
		inbox := durable.Inbox{ID: message.Handler + "/" + msg.ID, PublishedNow: true}
		_, err := orders.Handle(ctx, durable.Grant{Owner: msg.OrderID}, inbox, msg.Command)
		switch {
		case errors.Is(err, durable.ErrUnchanged): // a success without events
			return false, nil
		case durable.RefusesDelivery(err):
			slog.WarnContext(ctx, "a command is refused", "error", err)
			return false, once.Refuse(err)
		}
		return true, err
	})
	switch {
	case once.AckSafe(err): // committed or refused, now or earlier
		msg.Ack()
	case once.IsDeadLetter(err): // such as a known id with another body
		msg.Reject()
	default:
		msg.Retry()
	}
	return msg.told
}

// deliverCommand returns what the broker was told.
func deliverCommand(ctx context.Context, orders *orderHost, msg *commandMessage) string {
	inbox := durable.Inbox{ID: msg.ID, Fingerprint: durable.FingerprintPayload(msg.Payload), PublishedAt: msg.PublishedAt}
	res, err := orders.Handle(ctx, durable.Grant{Owner: msg.OrderID}, inbox, msg.Command)
	switch {
	case res.AckSafe(): // committed, by this call or by an earlier one
		msg.Ack()
	case durable.RefusesDelivery(err): // refused, or it changes nothing
		msg.Reject()
	default:
		msg.Retry()
	}
	return msg.told
}

// showOrder returns what a page would show.
func showOrder(ctx context.Context, db durable.Store, orders *orderHost) (page []any, err error) {
	show := func(position uint64, v any) { page = append(page, position, v) }
	err = func() error {
		order, position, err := orders.State(ctx, "order-42")
		if err != nil {
			return err // a *durable.UnknownOwnerError is your 404
		}
		show(position, order)

		for record, err := range durable.History(ctx, db, "order-42", 0) {
			if err != nil {
				return err
			}
			event, err := orderMachine.Decode("order-42", record)
			if err != nil {
				return err
			}
			show(record.Position, event)
		}
		return nil
	}()
	return page, err
}

const changesTable = "CREATE TABLE changes (order_id TEXT, position INTEGER, description TEXT)"

func describeChange(event Event) string { return fmt.Sprintf("%T%+v", event, event) }

func changeOrderWithRows(ctx context.Context, db once.Database[*sqlite.Tx], msg *commandMessage) error {
	message := once.Message{Handler: "change-order", ID: msg.ID, Body: msg.Body, PublishedAt: msg.PublishedAt}
	_, err := once.Do(ctx, db, message, func(ctx context.Context, tx *sqlite.Tx) (bool, error) {
		orders := durable.NewHost(tx, orderMachine, &durable.HostOptions{Create: true})
		for i, command := range msg.Commands {
			id := fmt.Sprintf("%s/%s/%d", message.Handler, msg.ID, i) // each command needs an id of its own
			res, events, err := orders.HandleEvents(ctx, durable.Grant{Owner: msg.OrderID}, durable.Inbox{ID: id, PublishedNow: true}, command)
			switch {
			case errors.Is(err, durable.ErrUnchanged): // a success without events, like a duplicate
			case durable.RefusesDelivery(err):
				slog.WarnContext(ctx, "a command is refused", "error", err)
				return false, once.Refuse(err) // rolls back all commands of the message
			case err != nil:
				return false, err
			}
			position := res.Through - uint64(len(events))
			for _, event := range events {
				position++
				if _, err := tx.SQL.ExecContext(ctx, "INSERT INTO changes VALUES (?, ?, ?)", msg.OrderID, position, describeChange(event)); err != nil {
					return false, err
				}
			}
		}
		return true, nil
	})
	return err
}

func TestOwnersDecideEachMessageOnce(t *testing.T) {
	db := openShop(t, changesTable)
	deliver := func(id string, command Command) string {
		return deliverCommandOnce(t.Context(), db, newCommandMessage(id, time.Now(), command))
	}
	early := Remove{ChangeID: "a", Item: "book"}
	assert.Equal(t, "ack", deliver("message-1", early))
	assert.Equal(t, "ack", deliver("message-2", Add{ChangeID: "b", Item: "book"}))
	assert.Equal(t, "ack", deliver("message-1", early))
	assert.EqualValues(t, 1, readPosition(t, db, "order-42"), "the duplicate does not remove the book")

	assert.Equal(t, "reject", deliver("message-2", Pay{}), "the id has another body")
	assert.Equal(t, "retry", deliver("message-3", "a command of the next deployment"))
	assert.Equal(t, "ack", deliver("message-4", Pay{}))
	assert.Equal(t, "ack", deliver("message-5", Pay{}), "the refusal is stored")
	assert.EqualValues(t, 2, readPosition(t, db, "order-42"))
}

func TestOwnersHandle(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	orders := newOrderHost(db)
	deliver := func(id string, command Command) string {
		return deliverCommand(ctx, orders, newCommandMessage(id, time.Now(), command))
	}
	book := Add{ChangeID: "a", Item: "book"}
	bookAgain := Add{ChangeID: "c", Item: "book"}
	assert.Equal(t, "ack", deliver("message-1", book))
	assert.Equal(t, "ack", deliver("message-1", book))
	assert.Equal(t, "reject", deliver("message-2", book), "it changes nothing")
	assert.Equal(t, "ack", deliver("message-3", Remove{ChangeID: "b", Item: "book"}))
	assert.Equal(t, "ack", deliver("message-4", bookAgain))
	assert.Equal(t, "retry", deliver("message-5", "a command of the next deployment"))
	countersigntest.Effects[Add](t, db, "order-42", "stock.reserve", 2)

	page, err := showOrder(ctx, db, orders)
	require.NoError(t, err)
	assert.Equal(t, []any{uint64(3), OrderState{Items: []string{"book"}}, uint64(1), Added{"book"}, uint64(2), Removed{"book"}, uint64(3), Added{"book"}}, page)

	_, err = orders.Acquire(ctx, "order-42")
	require.NoError(t, err)
	assert.Equal(t, "retry", deliver("message-6", Pay{}), "the grant has no fence")

	_, err = db.CloseOwner(ctx, durable.EndOwner{Owner: "order-42", Operator: "ann", Reason: "duplicate order"})
	require.NoError(t, err)
	assert.Equal(t, "reject", deliver("message-6", Pay{}))
	assert.Equal(t, "ack", deliver("message-4", bookAgain))
}

func TestOwnersAcquire(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	takeOver := func(msg *commandMessage) error {
		inbox := durable.Inbox{ID: msg.ID, Fingerprint: durable.FingerprintPayload(msg.Payload), PublishedAt: msg.PublishedAt}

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
		require.NoError(t, takeOver(newCommandMessage(id, time.Now(), Add{Item: id})))
	}
	assert.EqualValues(t, 2, readPosition(t, db, "order-42"))
}

func TestOwnersWithOwnRows(t *testing.T) {
	ctx := t.Context()
	db := openShop(t, changesTable)
	for range 2 {
		require.NoError(t, changeOrderWithRows(ctx, db, newCommandMessage("message-1", time.Now(), Add{Item: "book"}, Add{Item: "book"}, Add{Item: "pen"})))
	}
	err := changeOrderWithRows(ctx, db, newCommandMessage("message-2", time.Now(), Pay{}, Add{Item: "lamp"}))
	require.ErrorAs(t, err, new(*once.RefusedError))
	assert.Equal(t, 2, queryNumber(t, db.DB(), "SELECT count(*) FROM changes"))
	assert.EqualValues(t, 2, readPosition(t, db, "order-42"))
}
