package main

import (
	"strconv"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func subjectOfJob(o occurrence.Occurrence) countersign.Subject {
	return countersign.NewSubject(countersign.JobSubject, o.ID)
}

func TestScanSplitsNamesAtAllButLettersAndDigits(t *testing.T) {
	s := newShell(t)
	var want []countersign.Subject
	for _, id := range []string{"welcome-customer-7", "a_customer-7_b", "customer-7.pdf", "to=customer-7,cc", "customer-77-customer-7"} {
		want = append(want, subjectOfJob(s.recordMarked(s.Context(), occurrence.Record{Trigger: "a", IdempotencyID: id})))
	}
	for _, id := range []string{"welcome-customer-77", "excustomer-7", "customer-7é", "écustomer-7"} {
		s.recordMarked(s.Context(), occurrence.Record{Trigger: "a", IdempotencyID: id})
	}
	assert.ElementsMatch(s, want, s.found("find -json -scan "+customer))
}

func TestScanFollowsCauses(t *testing.T) {
	s := newShell(t)
	var want []countersign.Subject
	record := func(scope countersign.Scope, cause countersign.Subject, r occurrence.Record) occurrence.Occurrence {
		s.record(tenant("other"), occurrence.Record{Trigger: "a", IdempotencyID: "registers the trigger"})
		r.Trigger = "a"
		r.Payload = markedJSON
		recorded, err := occurrence.NewClient(s.db, scope).Record(countersign.WithCause(s.Context(), cause), r)
		require.NoError(s, err)
		job := occurrence.Occurrence{ID: recorded.ID}
		want = append(want, subjectOfJob(job))
		return job
	}
	eu, us := tenant("eu"), tenant("us")
	first := record(eu, "", occurrence.Record{IdempotencyID: "1", OrderKey: customer})
	child := record(us, subjectOfJob(first), occurrence.Record{IdempotencyID: "2"})
	grandchild := record(eu, subjectOfJob(child), occurrence.Record{IdempotencyID: "3"})
	record(us, countersign.NewSubject(countersign.MessageSubject, "h", grandchild.ID), occurrence.Record{IdempotencyID: "4"})
	record(us, countersign.NewSubject(countersign.DeliverySubject, "gate:"+grandchild.ID), occurrence.Record{IdempotencyID: "5"})
	record(us, countersign.NewSubject(countersign.EffectSubject, customer, "mail"), occurrence.Record{IdempotencyID: "6"})
	s.publish(relay.Message{Kind: "mail", ID: child.ID, Payload: markedJSON})
	stranger := s.recordMarked(s.Context(), occurrence.Record{Trigger: "a", IdempotencyID: "stranger"})
	s.recordMarked(countersign.WithCause(s.Context(), subjectOfJob(stranger)), occurrence.Record{Trigger: "a", IdempotencyID: "7"})

	want = append(want, countersign.NewSubject(countersign.OwnerSubject, "countersign:outbox:id:"+child.ID))
	assert.ElementsMatch(s, want, s.found("find -json -scan "+customer))
}

// publish sends messages, and settles all that wait.
func (s *shell) publish(messages ...relay.Message) {
	s.Helper()
	require.NoError(s, relay.Send(s.Context(), s.db, messages...))
	for {
		claims, err := s.db.ClaimEffects(s.Context(), relay.ClaimEffects{Relay: "r"})
		require.NoError(s, err)
		if len(claims) == 0 {
			return
		}
		for _, claim := range claims {
			settle := relay.SettleEffects{Lease: claim.Lease}
			for _, p := range claim.Publications {
				settle.Results = append(settle.Results, relay.Result{EffectID: p.Effect.ID, Outcome: durable.Applied})
			}
			_, err := s.db.SettleEffects(s.Context(), settle)
			require.NoError(s, err)
		}
	}
}

func TestOutboxMessageIsErasedWithoutTheOthersOfItsKey(t *testing.T) {
	s := newShell(t)
	owner := relay.OwnerOfKey("shop")
	subject := countersign.NewSubject(countersign.EffectSubject, owner, customer)
	require.NoError(s, relay.Send(s.Context(), s.db, relay.Message{Kind: "mail", Key: "shop", ID: customer, Payload: markedJSON}))
	require.Equal(s, []countersign.Subject{subject}, s.found("find -json -scan "+customer))
	_, err := ops.Do(s.Context(), s.db, ops.Decision{Action: ops.Erase, Subject: subject, Operator: "ann", Reason: "asked"})
	require.ErrorAs(s, err, new(*durable.PendingEffectsError))

	s.publish(relay.Message{Kind: "mail", Key: "shop", ID: "published"})
	require.NoError(s, relay.Send(s.Context(), s.db, relay.Message{Kind: "mail", Key: "shop", ID: "waits"}))
	s.run(0, "erase -dry-run -reason asked "+string(subject))
	require.NotEmpty(s, s.markedTables())
	s.run(0, "erase -reason asked "+string(subject))
	assert.Empty(s, s.markedTables())
	assert.Contains(s, s.run(0, "acts -since 0"), string(subject))
	for _, id := range []string{"published", "waits"} {
		left, err := s.db.ListEffects(s.Context(), relay.ListEffects{Owner: owner, ID: id})
		require.NoError(s, err)
		assert.Len(s, left, 1, id)
	}
	s.run(0, "verify")
}

func TestUnfinishedJobIsFoundAfterItsSuccessorWasPruned(t *testing.T) {
	s := newShell(t)
	for n := range 12 { // these are due before it
		s.record(tenant("eu"), occurrence.Record{Trigger: "sync", IdempotencyID: strconv.Itoa(n), NotBefore: time.Now().Add(30 * time.Minute)})
	}
	first := s.recordMarked(s.Context(), occurrence.Record{Trigger: "sync", IdempotencyID: "first", UniqueKey: customer})
	_, err := s.db.FailOccurrence(s.Context(), occurrence.FailOccurrence{Scope: first.Scope, Lease: s.claim(first.Scope, "sync").Lease, Error: "later", Delay: time.Hour})
	require.NoError(s, err)
	s.complete(s.recordMarked(s.Context(), occurrence.Record{Trigger: "sync", IdempotencyID: "later", UniqueKey: customer}))
	require.Eventually(s, func() bool {
		pruned, err := s.db.PruneOccurrences(s.Context(), occurrence.PruneOccurrences{Scope: tenant("eu"), State: occurrence.Completed, Age: time.Nanosecond})
		return err == nil && pruned == 1
	}, time.Minute, time.Millisecond)
	assert.Equal(s, []countersign.Subject{subjectOfJob(first)}, s.found("find -json "+customer))
}

func TestErasingAScheduleErasesTheTicksOfItsFormerKind(t *testing.T) {
	s := newShell(t)
	s.plantSchedule()
	ofYear, err := ops.Scan(s.Context(), s.db, time.Now().UTC().Format("2006"))
	require.NoError(s, err)
	assert.Empty(s, ofYear, "the time of a tick is not a name")
	s.record(tenant("other"), occurrence.Record{Trigger: "remind-v2", IdempotencyID: "registers the trigger"})
	require.NoError(s, s.db.RemoveSchedule(s.Context(), occurrence.RemoveSchedule{Scope: tenant("eu"), ID: customer}))
	renamed := occurrence.Schedule{ID: customer, Trigger: "remind-v2", Cron: "@yearly", Payload: markedJSON}
	require.NoError(s, s.db.SetSchedule(s.Context(), occurrence.SetSchedule{Scope: tenant("eu"), Schedule: renamed}))
	s.run(0, "erase -reason asked schedule/shop/eu/"+customer)
	assert.Empty(s, s.markedTables())
}
