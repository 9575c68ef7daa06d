package ops_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A payment is a job whose call to another system runs through a gate.
type payment struct {
	*testing.T
	db            *memory.Store
	clock         *countersigntest.Database[*memory.Store]
	job, delivery countersign.Subject
	key           string
	lease         occurrence.Lease
}

// newPayment returns a payment whose gate calls the other system just now.
func newPayment(t *testing.T) *payment {
	t.Helper()
	p := &payment{T: t, clock: countersigntest.Memory(t)}
	p.db = p.clock.Open()
	ctx, scope := t.Context(), countersign.DefaultScope()
	require.NoError(t, occurrence.RecordFollowUp(ctx, p.db, "charge", "order-42", 1))
	claimed, err := p.db.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: scope, Worker: "gate"})
	require.NoError(t, err)
	require.Len(t, claimed, 1)
	id := claimed[0].ID
	p.lease, p.key = claimed[0].Lease, "shop/payments:"+id
	p.job, p.delivery = countersign.NewSubject("job", id), countersign.NewSubject("delivery", p.key)
	_, err = p.db.AdmitDelivery(ctx, ack.AdmitDelivery{
		Key: p.key, Delivery: id, Owner: "gate", Attempt: "a", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: ack.Terms{Effect: ack.ExternalWithoutLookup, Lease: time.Minute},
	})
	require.NoError(t, err)
	return p
}

func (p *payment) records(steps ...ack.Step) {
	p.Helper()
	_, err := p.db.RecordEvidence(p.Context(), ack.RecordEvidence{Key: p.key, Owner: "gate", FencingVersion: 1, Steps: steps})
	require.NoError(p, err)
}

// fails quarantines the job.
func (p *payment) fails() {
	p.Helper()
	_, err := p.db.FailOccurrence(p.Context(), occurrence.FailOccurrence{Scope: countersign.DefaultScope(), Lease: p.lease, Error: "no", Never: true})
	require.NoError(p, err)
}

func (p *payment) does(a ops.Action, s countersign.Subject) {
	p.Helper()
	d := ops.Decision{Action: a, Subject: s, Operator: "ann", Reason: "r", Seen: p.items()[s].Seen}
	if a == ops.Found {
		d.Evidence = "ch_1"
	}
	_, err := ops.Do(p.Context(), p.db, d)
	require.NoError(p, err)
}

// items returns the job and its delivery. The story of each has both, and List agrees with them.
func (p *payment) items() map[countersign.Subject]ops.Item {
	p.Helper()
	all := map[countersign.Subject]ops.Item{}
	for _, i := range show(p.T, p.db, p.job).Items {
		all[i.Subject] = i
	}
	for _, i := range show(p.T, p.db, p.delivery).Items {
		if i.Subject == p.job {
			assert.Equal(p, all[p.job], i)
		}
	}
	require.Contains(p, all, p.job)
	require.Contains(p, all, p.delivery)
	page, err := ops.List(p.Context(), p.db, ops.Filter{})
	require.NoError(p, err)
	for _, i := range page.Items {
		assert.Equal(p, all[i.Subject].Actions, i.Actions)
	}
	return all
}

// A job is not retried or cancelled as long as nobody knows what its call has done.
func TestJobWaitsForTheDecisionAboutItsDelivery(t *testing.T) {
	p := newPayment(t)
	i := p.items()
	assert.Empty(t, i[p.job].Actions, "to cancel it does not stop the call")
	p.records(ack.Step{Event: ack.ResponseLost, Value: "timeout"}, ack.Step{Event: ack.GiveBack})
	p.fails()
	i = p.items()
	assert.Empty(t, i[p.job].Actions)
	assert.Contains(t, i[p.job].Note, "First resolve "+string(p.delivery))
	assert.Equal(t, []ops.Action{ops.Found, ops.Absent, ops.GiveUp}, i[p.delivery].Actions)
	p.does(ops.Found, p.delivery)
	assert.Equal(t, []ops.Action{ops.Retry}, p.items()[p.job].Actions)
}

func TestJobWithAnOpenCallIsAbandonedWhenItsLeaseEnds(t *testing.T) {
	p := newPayment(t)
	assert.False(t, p.items()[p.job].IsAbandoned)
	p.clock.Advance(time.Hour)
	job := p.items()[p.job]
	assert.Contains(t, job.Note, string(p.delivery))
	assert.True(t, job.IsAbandoned)
}

func TestJobOfADeliveryThatWasGivenUpIsNotRetried(t *testing.T) {
	p := newPayment(t)
	p.records(ack.Step{Event: ack.GiveUp, Value: "the card was declined"})
	p.fails()
	i := p.items()[p.job]
	assert.Equal(t, []ops.Action{ops.Cancel}, i.Actions)
	assert.Contains(t, i.Note, "was given up")
}

// If the job of a confirmed delivery is cancelled, nobody acknowledges it. Status and List still have it.
func TestConfirmedDeliveryWhoseJobWasCancelled(t *testing.T) {
	p := newPayment(t)
	p.records(ack.Step{Event: ack.Evidenced, Value: "ch_1"}, ack.Step{Event: ack.GiveBack})
	assert.Contains(t, p.items()[p.job].Note, "does not undo its effect")
	p.does(ops.Cancel, p.job)
	assert.Contains(t, show(t, p.db, p.delivery).Items[0].Note, "Its job is cancelled, so the message never comes again")
	all, err := ops.Status(t.Context(), p.db)
	require.NoError(t, err)
	require.Len(t, all, 1)
	assert.Equal(t, 1, all[0].Waiting)
	page, err := ops.List(t.Context(), p.db, ops.Filter{})
	require.NoError(t, err)
	require.Len(t, page.Items, 1)
	assert.Equal(t, p.delivery, page.Items[0].Subject)
}

func TestConfirmedDeliveryThatHasStoppedComingIsDismissed(t *testing.T) {
	p := newPayment(t)
	p.records(ack.Step{Event: ack.Evidenced, Value: "ch_1"}, ack.Step{Event: ack.GiveBack})
	p.does(ops.Cancel, p.job)
	_, err := ops.Do(t.Context(), p.db, ops.Decision{Action: ops.Dismiss, Subject: p.delivery, Operator: "ann", Reason: "r", Seen: "0"})
	require.ErrorIs(t, err, countersign.ErrRefused, "its message can still come")

	p.clock.Advance(2 * time.Hour)
	assert.Equal(t, []ops.Action{ops.Dismiss}, p.items()[p.delivery].Actions)
	p.does(ops.Dismiss, p.delivery)
	all, err := ops.Status(t.Context(), p.db)
	require.NoError(t, err)
	assert.Empty(t, all)
	assert.Empty(t, listAll(t, p.db, ops.Filter{}))
	r, err := p.db.GetEvidence(t.Context(), p.key)
	require.NoError(t, err)
	assert.True(t, ack.Decide(r).Acknowledge, "a late delivery does not repeat the local commit")
	assert.Equal(t, "ann", r.Operator)
}

// If a gate dies during a call and the job is cancelled, no worker finds out that the outcome is unknown. An operator can still decide.
func TestDeliveryWhoseGateHasDied(t *testing.T) {
	p := newPayment(t)
	p.does(ops.Cancel, p.job)
	p.clock.Advance(time.Hour)
	i := p.items()[p.delivery]
	assert.Equal(t, "reserved", i.State)
	assert.Contains(t, i.Note, "Nobody knows whether its effect has happened")
	p.does(ops.Found, p.delivery)
	assert.Equal(t, "effect_confirmed", p.items()[p.delivery].State)
}

func TestFind(t *testing.T) {
	p := newPayment(t)
	ctx, db := t.Context(), p.db
	for _, m := range []once.Message{{Handler: "reserve", ID: "order-42"}, {Handler: "POST /orders", ID: `"" order-42`}, {Handler: "reserve", ID: "order-4"}} {
		_, err := once.Do(ctx, db, m, func(context.Context, *memory.Tx) (int, error) { return 1, nil })
		require.NoError(t, err)
	}
	_, err := db.AdmitDelivery(ctx, ack.AdmitDelivery{Key: "shop:order-42", Delivery: "d", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: ack.Terms{Effect: ack.LocalAtomic, Lease: time.Minute}})
	require.NoError(t, err)
	find := func(id string) (all []string) {
		items, err := ops.Find(ctx, db, id)
		require.NoError(t, err)
		for _, i := range items {
			assert.Equal(t, show(t, db, i.Subject).Items[0].State, i.State)
			all = append(all, string(i.Subject))
		}
		return all
	}
	assert.Equal(t, []string{string(p.job), "message/POST%20%2Forders/%22%22%20order-42", "message/reserve/order-42", "delivery/shop:order-42"}, find("order-42"))
	assert.Equal(t, []string{string(p.job), string(p.delivery)}, find(strings.TrimPrefix(string(p.job), "job/")))
	assert.Equal(t, []string{"trigger/default/default/charge"}, find("charge"))
	assert.Empty(t, find("order"))
	_, err = ops.Find(ctx, db, "")
	require.ErrorIs(t, err, countersign.ErrMalformed)

	assert.Empty(t, find(strings.Repeat("x", countersign.MaxIdentityBytes))) // too long for an owner

	db = stuck(t)
	assert.Len(t, find("a b/1"), 3) // a job, an owner and a partition
}

func TestOverdueDeliveriesAreListedAndCanBeSettled(t *testing.T) {
	clock := countersigntest.Memory(t)
	db := clock.Open()
	for _, key := range []string{"pay:c", "pay:b", "pay:a"} {
		clock.Advance(time.Hour)
		_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{
			Key: key, Delivery: "d", Owner: "gate", Attempt: "a", Fingerprints: []ack.Fingerprint{{Version: 1}},
			Terms: ack.Terms{Effect: ack.ExternalWithKey, Lease: time.Minute, ProviderWindow: 24 * time.Hour, KeepFor: time.Hour},
		})
		require.NoError(t, err)
	}
	filter := ops.Filter{Limit: 1}
	for _, key := range []string{"pay:c", "pay:b"} {
		page, err := ops.List(t.Context(), db, filter)
		require.NoError(t, err)
		require.Len(t, page.Items, 1)
		item := page.Items[0]
		assert.Equal(t, countersign.NewSubject(countersign.DeliverySubject, key), item.Subject)
		assert.Contains(t, item.Actions, ops.Absent)
		_, err = ops.Do(t.Context(), db, ops.Decision{Action: ops.Absent, Subject: item.Subject, Seen: item.Seen, Operator: "ann", Reason: "r"})
		require.NoError(t, err)
		filter.After = page.Next
	}
	page, err := ops.List(t.Context(), db, filter)
	require.NoError(t, err)
	assert.Empty(t, page.Items)
}
