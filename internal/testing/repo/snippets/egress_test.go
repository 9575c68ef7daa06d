package snippets_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	sqlite "github.com/countersign/countersign/internal/testing/harness/recipe" // so that Postgres can run it too
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type Purchase struct{ ID, Item string }

func saveAndAnnounce(ctx context.Context, db *sqlite.Store, order Purchase) error {
	payload, err := json.Marshal(order)
	if err != nil {
		return err
	}
	return db.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error {
		_, err := tx.SQL.ExecContext(ctx, "INSERT INTO orders VALUES (?, ?)", order.ID, order.Item)
		if err != nil {
			return err
		}
		return relay.Send(ctx, tx, relay.Message{Kind: "orders.placed", Key: order.ID, ID: "placed", Payload: payload})
	})
}

func TestEgressSendToAnHTTPService(t *testing.T) {
	ctx, stop := newRunContext(t)
	db := openShop(t, "CREATE TABLE orders (id TEXT PRIMARY KEY, item TEXT)")
	require.NoError(t, saveAndAnnounce(ctx, sqlite.StoreOf(db), Purchase{ID: "order-42", Item: "book"}))
	received := make(chan http.Header, 1)
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		select {
		case received <- r.Header:
		default:
		}
		stop()
	}))
	defer receiver.Close()
	webhookURL := receiver.URL

	run := func() error {
		publisher := &relay.HTTPPublisher{URL: webhookURL, Header: http.Header{"Content-Type": {"application/json"}}}
		service := app.New(db, app.Options{Publisher: publisher, Keep: 30 * 24 * time.Hour})
		return service.Run(ctx)
	}
	require.NoError(t, run())
	require.Len(t, received, 1)
	header := <-received
	assert.Equal(t, "orders.placed", header.Get("Countersign-Kind"))
	assert.Equal(t, "order-42", header.Get("Countersign-Key"))
	assert.NotEmpty(t, header.Get("Idempotency-Key"))
}

// commitDecision has a machine of order-42 make this decision.
func commitDecision(t *testing.T, db durable.Store, decision durable.Decision[Event]) {
	t.Helper()
	machine := orderMachine
	machine.Decide = func(OrderState, Command) (durable.Decision[Event], error) { return decision, nil }
	host := durable.NewHost(db, machine, &durable.HostOptions{Create: true})
	_, err := host.Handle(t.Context(), durable.Grant{Owner: "order-42"}, durable.Inbox{ID: "message-1", Fingerprint: durable.FingerprintPayload(durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("add")})}, Add{})
	require.NoError(t, err)
}

func TestEgressRelay(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	ctx, stop := newRunContext(t)
	var published durable.Effect
	publisher := relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
		published = p.Effect
		stop()
		return nil
	})
	events := []Event{Added{Item: "book"}}
	mail := "thank you"

	// what your machine's Decide returns
	decision := durable.Decision[Event]{Events: events, Effects: []durable.EffectRequest{{ID: "confirm", Kind: "mail.confirm", Payload: mail}}}
	commitDecision(t, db, decision)

	err := relay.New(db, publisher, relay.Options{}).Run(ctx)
	require.ErrorIs(t, err, context.Canceled)
	assert.Equal(t, "mail.confirm", published.Kind)
	assert.JSONEq(t, `"thank you"`, string(published.Payload.Bytes))
}

func TestEgressParked(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	commitDecision(t, db, durable.Decision[Event]{Events: []Event{Added{}}, Effects: []durable.EffectRequest{{ID: "confirm"}, {ID: "invoice"}}})
	for _, id := range []string{"confirm", "invoice"} {
		claimed, err := db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "relay"})
		require.NoError(t, err)
		require.Len(t, claimed, 1)
		_, err = db.SettleEffects(ctx, relay.SettleEffects{Lease: claimed[0].Lease, Failed: id, Error: "no template", Park: true})
		require.NoError(t, err)
	}

	page, err := db.ListParked(ctx, relay.ListParked{}) // with the reason, the longest parked first
	require.NoError(t, err)
	_, err = db.RetryParked(ctx, relay.ResolveParked{Owner: "order-42", EffectID: "confirm", Operator: "ann", Reason: "the template is repaired"})
	require.NoError(t, err)
	_, err = db.SkipParked(ctx, relay.ResolveParked{Owner: "order-42", EffectID: "invoice", Operator: "ann", Reason: "sent by hand"})
	require.NoError(t, err)
	assert.Len(t, page.Parked, 2)
	assert.Equal(t, "confirm", countersigntest.Effects[any](t, db, "order-42", "", 1)[0].ID)
}

// A fakeShopWindow remembers one value, and then stops the projection.
type fakeShopWindow struct {
	stop  func()
	shown string
}

func (w *fakeShopWindow) Put(_ context.Context, owner string, position uint64, value []byte) error {
	w.shown = fmt.Sprintf("%s at %d: %s", owner, position, value)
	w.stop()
	return nil
}

func TestEgressLatestValue(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	ctx, stop := newRunContext(t)
	shopWindow := &fakeShopWindow{stop: stop}
	events := []Event{Added{Item: "book"}}
	stock := 9

	decision := durable.Decision[Event]{Events: events, Latest: []durable.LatestState{{Name: "stock", Value: stock}}}
	commitDecision(t, db, decision)

	p := projection.NewLatest(db, "stock to the shop window", func(ctx context.Context, v durable.LatestValue) error {
		return shopWindow.Put(ctx, v.Owner, v.Position, v.Payload.Bytes) // must ignore a lower position, which can arrive late
	}, projection.Options{IDPrefix: "order-"})
	err := p.Run(ctx)
	require.ErrorIs(t, err, context.Canceled)
	assert.Equal(t, "order-42 at 1: 9", shopWindow.shown)
}
