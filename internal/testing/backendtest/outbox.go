package backendtest

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/storereader"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// OutboxOutage checks what operators see of the outbox while a receiver is away, and what they can do when it is back. open returns the
// handles of two processes on a new database.
func OutboxOutage(t *testing.T, open func(t *testing.T) (operator, relays store.Backend)) {
	for _, c := range []struct {
		name string
		run  func(*outage)
	}{
		{"the backlog counts messages by kind", backlogCountsMessages},
		{"send now publishes the backlog in order", sendNowPublishesInOrder},
		{"send now keeps attempts and leases", sendNowKeepsAttemptsAndLeases},
		{"send now refuses what has no delay", sendNowRefusesOthers},
		{"skip takes a message that waits for a retry", skipTakesRetryingMessage},
		{"skip lets an owner be erased", skipLetsOwnerBeErased},
	} {
		t.Run(c.name, func(t *testing.T) {
			o := &outage{T: t}
			o.db, o.relays = open(t)
			c.run(o)
		})
	}
}

// An outage is a store whose receiver fails.
type outage struct {
	*testing.T
	db, relays store.Backend
}

// send sends n messages with the ids key-0, key-1 and so on.
func (o *outage) send(kind, key string, n int) {
	messages := make([]relay.Message, n)
	for i := range messages {
		messages[i] = relay.Message{Kind: kind, Key: key, ID: fmt.Sprint(key, "-", i)}
	}
	require.NoError(o, relay.Send(o.Context(), o.db, messages...))
}

// claim leases the owners that are due. The caller knows that there are some.
func (o *outage) claim() []relay.Claimed {
	claimed, err := o.relays.ClaimEffects(o.Context(), relay.ClaimEffects{Relay: "r", Owners: relay.MaxOwners, Lease: relay.MaxLease, Wait: hangGuard})
	require.NoError(o, err)
	require.NotEmpty(o, claimed)
	return claimed
}

// fail lets the first message of each owner fail, with a delay that no test outlasts.
func (o *outage) fail(claimed []relay.Claimed) {
	for _, c := range claimed {
		failure := relay.SettleEffects{Lease: c.Lease, Failed: c.Publications[0].Effect.ID, Error: "connection refused", RetryAfter: time.Hour}
		_, err := o.relays.SettleEffects(o.Context(), failure)
		require.NoError(o, err)
	}
}

func (o *outage) retrying() []ops.Item {
	page, err := ops.List(o.Context(), o.db, ops.Filter{Kind: countersign.EffectSubject, State: "retrying"})
	require.NoError(o, err)
	return page.Items
}

func (o *outage) acts() []audit.Act {
	page, err := o.db.ListActs(o.Context(), audit.ListActs{})
	require.NoError(o, err)
	return page.Acts
}

func sendNow(subject countersign.Subject) ops.Decision {
	return ops.Decision{Action: ops.Run, Subject: subject, Operator: "ann", Reason: "the broker is back"}
}

func messageSubject(key, id string) countersign.Subject {
	return countersign.NewSubject(countersign.EffectSubject, relay.OwnerOfKey(key), id)
}

func backlogCountsMessages(o *outage) {
	o.send("stock", "a", 100)
	o.send("stock", "b", 30)
	require.NoError(o, relay.Send(o.Context(), o.db, relay.Message{Kind: "mail", Key: "a"}, relay.Message{Kind: "mail", Key: "b"}))
	o.fail(o.claim())
	o.send("stock", "c", 1)

	b, err := storereader.New(port.Of(o.db).(inspect.Port)).Backlog(o.Context(), inspect.ReadBacklog{Effects: true})
	require.NoError(o, err)
	require.Len(o, b.Effects, 2)
	mail, stock := b.Effects[0].Detail, b.Effects[1].Detail
	assert.Equal(o, 131, stock.Pending)
	assert.False(o, stock.IsPendingCut)
	assert.Equal(o, 2, stock.Retrying)
	failed := o.retrying()
	require.Len(o, failed, 2)
	assert.WithinDuration(o, failed[0].Due, stock.RetryAt, 0)
	assert.Equal(o, inspect.EffectDetail{Pending: 2}, mail, "they only wait behind another kind")

	notes := map[countersign.Subject]string{}
	for _, i := range failed {
		notes[i.Subject] = i.Note
	}
	assert.Contains(o, notes[messageSubject("a", "a-0")], " 100 more messages wait behind it.")
	assert.Contains(o, notes[messageSubject("b", "b-0")], " 30 more messages wait behind it.")
}

func sendNowPublishesInOrder(o *outage) {
	const perKey = relay.MaxEffects + 10 // more than one claim takes
	keys := []string{"a", "b", "c"}
	for _, key := range keys {
		o.send("stock", key, perKey)
	}
	o.fail(o.claim())

	published := make(chan relay.Publication, 2*perKey*len(keys))
	r := relay.New(o.relays, relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
		published <- p
		return nil
	}), relay.Options{Logger: quiet, Lease: relay.MaxLease})
	ctx, stop := context.WithTimeout(o.Context(), hangGuard)
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() { _ = r.Run(ctx) })

	outcome, err := ops.DoAll(ctx, o.db, sendNow(""), o.retrying(), nil)
	require.NoError(o, err)
	require.Equal(o, ops.Outcome{Total: 3, Done: 3}, outcome)
	last := map[string]uint64{}
	for range perKey * len(keys) {
		select {
		case p := <-published:
			require.Equal(o, last[p.Owner]+1, p.Effect.AcceptedAt)
			last[p.Owner]++
		case <-ctx.Done():
			o.Fatalf("the relay has stopped at %v", last)
		}
	}
	assert.Len(o, o.acts(), 3)
}

func sendNowKeepsAttemptsAndLeases(o *outage) {
	o.send("stock", "a", 2)
	o.fail(o.claim())
	seen := o.retrying()[0]
	require.Equal(o, []ops.Action{ops.Run, ops.Skip}, seen.Actions)
	d := sendNow(seen.Subject)
	d.Seen = seen.Seen

	d.DryRun = true
	after, err := ops.Do(o.Context(), o.db, d)
	require.NoError(o, err)
	assert.True(o, after.Due.Before(seen.Due))
	assert.Equal(o, []ops.Item{seen}, o.retrying())
	assert.Empty(o, o.acts())

	d.DryRun = false
	_, err = ops.Do(o.Context(), o.db, d)
	require.NoError(o, err)
	claimed := o.claim()
	first := claimed[0].Publications[0]
	assert.Equal(o, "a-0", first.Effect.ID)
	assert.Equal(o, 2, first.Attempt)
	assert.True(o, first.Repeated)

	leased := o.retrying()[0]
	assert.Empty(o, leased.Actions, "a relay has it")
	_, err = ops.Do(o.Context(), o.db, d)
	assert.ErrorContains(o, err, "A relay is sending it")
	_, err = ops.Do(o.Context(), o.db, sendNow(seen.Subject))
	assert.ErrorIs(o, err, countersign.ErrRefused)
	assert.ErrorContains(o, err, "A relay is sending it")
	assert.Equal(o, []ops.Item{leased}, o.retrying())
	o.fail(claimed)

	acts := o.acts()
	require.Len(o, acts, 1)
	assert.Equal(o, audit.Act{At: acts[0].At, Operator: "ann", Reason: "the broker is back", Action: "run", Subject: seen.Subject}, acts[0])
}

func sendNowRefusesOthers(o *outage) {
	ctx := o.Context()
	o.send("stock", "a", 3)
	settlement := relay.SettleEffects{
		Lease: o.claim()[0].Lease, Results: []relay.Result{{EffectID: "a-0", Outcome: durable.Applied}}, Failed: "a-1", Error: "no", Park: true,
	}
	_, err := o.relays.SettleEffects(ctx, settlement)
	require.NoError(o, err)
	o.send("stock", "b", 2)
	o.fail(o.claim())
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	timer := durable.Intent{ID: "remind", Kind: "mail", Payload: payload, NotBefore: time.Now().Add(24 * time.Hour)}
	_, err = o.db.CommitOwner(ctx, durable.Commit{Owner: "order", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload), Effects: []durable.Intent{timer}})
	require.NoError(o, err)

	for subject, why := range map[countersign.Subject]string{
		messageSubject("a", "a-0"): "has been sent",
		messageSubject("a", "a-1"): "is parked",
		messageSubject("a", "a-2"): "waits for a parked message",
		messageSubject("b", "b-1"): "waits behind " + string(messageSubject("b", "b-0")),
		messageSubject("a", "a-9"): "there is no",
		messageSubject("z", "z-0"): "there is no",
		"effect/order/remind":      "never sent early",
	} {
		_, err := ops.Do(ctx, o.db, sendNow(subject))
		assert.ErrorIs(o, err, countersign.ErrRefused, subject)
		assert.ErrorContains(o, err, why, subject)
	}
	assert.Empty(o, o.acts())
	pending, err := ops.List(ctx, o.db, ops.Filter{Kind: countersign.EffectSubject, State: "pending"})
	require.NoError(o, err)
	require.Len(o, pending.Items, 4)
	for _, i := range pending.Items {
		assert.Equal(o, i.Subject == messageSubject("b", "b-0"), len(i.Actions) > 0, i.Subject)
	}
}

func skip(subject countersign.Subject) ops.Decision {
	return ops.Decision{Action: ops.Skip, Subject: subject, Operator: "ann", Reason: "the endpoint is gone"}
}

func skipTakesRetryingMessage(o *outage) {
	ctx := o.Context()
	o.send("stock", "a", 2)
	o.fail(o.claim())
	seen := o.retrying()[0]

	_, err := o.db.SkipParked(ctx, relay.ResolveParked{Owner: relay.OwnerOfKey("a"), EffectID: "a-0", Operator: "ann"})
	assert.ErrorAs(o, err, new(*relay.NotParkedError))
	outcome, err := ops.DoAll(ctx, o.db, skip(""), []ops.Item{seen}, nil)
	require.NoError(o, err)
	require.Len(o, outcome.Refused, 1)
	assert.Contains(o, outcome.Refused[0].Error, "only parked messages")
	_, err = ops.Do(ctx, o.db, skip(messageSubject("a", "a-1")))
	assert.ErrorContains(o, err, "it has not failed yet")
	d := skip(seen.Subject)
	d.Seen, d.DryRun = seen.Seen, true
	_, err = ops.Do(ctx, o.db, d)
	require.NoError(o, err)
	assert.Equal(o, []ops.Item{seen}, o.retrying())
	assert.Empty(o, o.acts())

	d.DryRun = false
	after, err := ops.Do(ctx, o.db, d)
	require.NoError(o, err)
	assert.Equal(o, string(durable.Rejected), after.State)
	acts := o.acts()
	require.Len(o, acts, 1)
	assert.Equal(o, audit.Act{At: acts[0].At, Operator: "ann", Reason: d.Reason, Action: "skip", Subject: seen.Subject}, acts[0])
	claimed := o.claim()
	next := claimed[0].Publications[0]
	assert.Equal(o, "a-1", next.Effect.ID, "it inherits no delay")
	assert.Equal(o, 1, next.Attempt)

	o.fail(claimed)
	_, err = ops.Do(ctx, o.db, sendNow(messageSubject("a", "a-1")))
	require.NoError(o, err)
	o.claim()
	_, err = ops.Do(ctx, o.db, skip(messageSubject("a", "a-1")))
	assert.ErrorIs(o, err, countersign.ErrRefused)
	assert.ErrorContains(o, err, "a relay is sending it")
}

func skipLetsOwnerBeErased(o *outage) {
	ctx := o.Context()
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	_, err := o.db.CommitOwner(ctx, durable.Commit{
		Owner: "booking", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload),
		Effects: []durable.Intent{{ID: "hook", Kind: "webhook", Payload: payload}},
	})
	require.NoError(o, err)
	o.fail(o.claim())
	erasure := durable.EndOwner{Owner: "booking", Operator: "ann", Reason: "the guest has asked"}
	_, err = o.db.EraseOwner(ctx, erasure)
	require.ErrorContains(o, err, "skip the effect")

	_, err = ops.Do(ctx, o.db, sendNow("effect/booking/hook")) // it is due now, and no relay runs
	require.NoError(o, err)
	_, err = ops.Do(ctx, o.db, skip("effect/booking/hook"))
	require.NoError(o, err)
	assert.Empty(o, o.retrying())
	backlogs, err := o.db.ReadBacklog(ctx)
	require.NoError(o, err)
	assert.Empty(o, backlogs)
	_, err = o.db.EraseOwner(ctx, erasure)
	assert.NoError(o, err)
}
