package app_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Two hotels use the same booking ids. One cancels each booking at another step of its flow. One Settle then takes the
// cancellation through the undo, the clean-up, an owner, the read model, the outbox and the job of the webhook.
func TestOneCallSettlesACancellationOfOneTenant(t *testing.T) {
	type hook struct{ Booking, Body string }
	stay := flow.Define[string, int]("stay", flow.Options{PerTenant: true, GivesUp: true})
	arrival := flow.NewSignal[int]("arrival")
	webhook := occurrence.Define[hook]("webhook", occurrence.JobOptions{})
	machine := durable.Machine[string, string, string]{
		Version: 1,
		Apply:   func(_, event string) string { return event },
		Decide: func(_, event string) (durable.Decision[string], error) {
			return durable.Decision[string]{Events: []string{event}, Effects: []durable.EffectRequest{{Kind: "changed", Payload: event}}}, nil
		},
	}
	db, clock := newStoreWithClock(t)
	bookings := durable.NewHost(db, machine, &durable.HostOptions{Create: true})
	note := func(ctx context.Context, id, event string) error {
		hotel, err := countersign.TenantOf(ctx)
		if err == nil {
			_, err = bookings.Handle(ctx, durable.Grant{Owner: hotel.Name + "/" + id}, durable.Inbox{ID: event, PublishedNow: true}, event)
		}
		return err
	}
	publish := func(ctx context.Context, p relay.Publication) error {
		o := occurrence.RecordOptions{ID: p.ID, OrderKey: p.Owner, Scope: countersign.Application("hotels")}
		_, err := webhook.Record(ctx, db, hook{p.Owner, string(p.Effect.Payload.Bytes)}, &o)
		return err
	}
	service := app.New(db, app.Options{Scope: countersign.Scope{EventStore: "hotels"}, Publisher: relay.PublisherFunc(publish), Keep: app.Forever})
	stay.Handle(service.Worker, func(f *flow.Run, id string) (int, error) {
		if err := flow.Sleep(f, "deadline", time.Hour); err != nil {
			return 0, err
		}
		charge := func(ctx context.Context, _ string) (int, error) { return 0, note(ctx, id, "charged") }
		refund := func(ctx context.Context, _ string, _ int) error { return note(ctx, id, "refunded") }
		if _, err := flow.Step(f, "charge", charge, flow.UndoStep(refund)); err != nil {
			return 0, err
		}
		return arrival.Await(f, "arrival", 1000*time.Hour)
	})
	stay.OnGiveUp(service.Worker, func(ctx context.Context, id string, _ occurrence.Claimed, _ error) error {
		return note(ctx, id, "freed")
	})
	var mu sync.Mutex
	hooks := map[string][]string{}
	webhook.Handle(service.Worker, func(_ context.Context, h hook, _ occurrence.Claimed) error {
		mu.Lock()
		defer mu.Unlock()
		hooks[h.Booking] = append(hooks[h.Booking], strings.Trim(h.Body, `"`))
		return nil
	})
	service.Follow(projection.New(db, "history", func(owner string, r durable.Record) (*proof.Fact, error) {
		event, err := machine.Decode(owner, r)
		return &proof.Fact{Type: proof.Create, EntityID: event}, err
	}, projection.Options{}))
	expect := func(owner string, events ...string) {
		t.Helper()
		assert.Equal(t, events, hooks[owner], owner)
		history, err := projection.Read(t.Context(), db, "history", owner)
		require.NoError(t, err)
		assert.Len(t, history.Entries, len(events), owner)
	}

	alp := countersign.WithTenant(t.Context(), countersign.Namespace{EventStore: "hotels", Name: "alp"})
	sea := countersign.WithTenant(t.Context(), countersign.Namespace{EventStore: "hotels", Name: "sea"})
	for step, want := range [][]string{{"booked", "freed"}, {"booked", "freed"}, {"booked", "charged", "refunded", "freed"}} {
		id := fmt.Sprint("booking-", step)
		for _, ctx := range []context.Context{alp, sea} {
			require.NoError(t, note(ctx, id, "booked"))
			_, err := stay.Start(ctx, db, id, &occurrence.RecordOptions{ID: id})
			require.NoError(t, err)
		}
		for i := range step {
			clock.Advance(time.Duration(i) * time.Hour)
			countersigntest.Settle(t, service)
		}
		require.NoError(t, stay.Ref(id).Cancel(alp, db, "changed plans"))
		countersigntest.Settle(t, service)
		expect("alp/"+id, want...)
	}
	expect("sea/booking-0", "booked", "charged")
}
