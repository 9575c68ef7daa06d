package ops_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/valid"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func entryOf(t *testing.T, s ops.Story, what string) ops.Entry {
	t.Helper()
	at := slices.IndexFunc(s.Entries, func(e ops.Entry) bool { return e.What == what })
	require.GreaterOrEqual(t, at, 0, "no %s in %+v", what, s.Entries)
	return s.Entries[at]
}

func TestRunningJobAndFlowSaySinceWhen(t *testing.T) {
	s := newFlowShop(t, byInput)
	job := s.defineScripted()
	subject := s.add(job.Job, "a", occurrence.RecordOptions{})
	s.attempt(job, failWith("down"))
	claimed := s.claim()
	began := claimed.LeaseUntil.Add(-occurrence.DefaultLease)
	s.Advance(time.Second)
	_, err := s.db.RenewLease(t.Context(), occurrence.RenewLease{Lease: claimed.Lease})
	require.NoError(t, err)

	story := show(t, s.db, subject)
	assert.Equal(t, began, story.Items[0].Since)
	assert.Contains(t, story.Verdict.Text, "is running since "+began.Format(time.DateTime))
	assert.Equal(t, ops.Entry{At: began, Subject: subject, Stage: "job", What: "claimed", By: "w", Detail: "attempt 2"}, entryOf(t, story, "claimed"))
	assert.Len(t, listAll(t, s.db, ops.Filter{State: occurrence.InProgress, Since: began}), 1)
	assert.Empty(t, listAll(t, s.db, ops.Filter{State: occurrence.InProgress, Until: began}))

	var running ops.Story
	s = newFlowShop(t, func(s *flowShop, f *flow.Run, id string) (string, error) {
		return flow.Step(f, "look", func(context.Context, string) (_ string, err error) {
			own := countersign.NewSubject(countersign.JobSubject, occurrence.ID(countersign.DefaultScope(), checkoutFlow.Trigger(), id))
			running, err = ops.Show(t.Context(), s.db, own, ops.ShowOptions{})
			return "", err
		})
	})
	s.start("42")
	assert.Equal(t, entryOf(t, running, "claimed").At, running.Items[0].Since)
}

func TestStoryCountsTheAttemptsBeforeRetries(t *testing.T) {
	s := newFlowShop(t, byInput)
	job := s.defineScripted()
	subject := s.add(job.Job, "a", occurrence.RecordOptions{})
	s.attempt(job, failWith("down"))
	s.attempt(job, func(context.Context, occurrence.Claimed) error { return occurrence.Never(errors.New("bad template")) })
	require.NoError(t, s.do(subject, ops.Decision{Action: ops.Retry}))
	assert.Equal(t, "after 3 attempts", entryOf(t, show(t, s.db, subject), "quarantined").Detail)

	job.handle = func(context.Context, occurrence.Claimed) error { return nil }
	require.NoError(t, s.do(subject, ops.Decision{Action: ops.Retry}))
	story := show(t, s.db, subject)
	assert.Equal(t, "after 4 attempts, and this was the last error", entryOf(t, story, "completed").Detail)
	assert.Equal(t, 4, story.Items[0].Attempts)
	assert.False(t, story.Items[0].MoreAttempts)
}

func TestStepCountsItsFailuresBeforeRetries(t *testing.T) {
	isBroken := true
	s := newFlowShop(t, func(_ *flowShop, f *flow.Run, _ string) (string, error) {
		if isBroken {
			return flow.Step(f, "ship", fails(errors.New("the carrier is away")))
		}
		if _, err := flow.Step(f, "ship", succeeds); err != nil {
			return "", err
		}
		return flow.Step(f, "mail", fails(errors.New("the mailbox is full")))
	})
	subject := s.start("42")
	require.NoError(t, s.do(subject, ops.Decision{Action: ops.Retry}))
	isBroken = false
	require.NoError(t, s.do(subject, ops.Decision{Action: ops.Retry}))

	story := show(t, s.db, subject)
	assert.Equal(t, "ship: done, 2 failed attempts", entryOf(t, story, "step").Detail)
	for n, failures := range []int{2, 1} {
		assert.Equal(t, failures, story.Flows[0].Steps[n].Attempts)
		assert.False(t, story.Flows[0].Steps[n].MoreAttempts)
	}
}

func TestRetriedOutboxMessageSaysThatItHadMoreAttempts(t *testing.T) {
	db := memory.New()
	sendMessages(t, db, "mail", "a", 1)
	subject := failFirstMessage(t, db, true)
	_, err := ops.Do(t.Context(), db, ops.Decision{Action: ops.Retry, Subject: subject, Operator: "ann", Reason: "fixed"})
	require.NoError(t, err)
	failFirstMessage(t, db, false)
	sendMessages(t, db, "mail", "b", 1)
	other := failFirstMessage(t, db, false)

	assert.Equal(t, "after at least 1 attempt", entryOf(t, show(t, db, subject), "due").Detail)
	assert.Equal(t, "after 1 attempt", entryOf(t, show(t, db, other), "due").Detail)
	items := listAll(t, db, ops.Filter{Kind: countersign.EffectSubject, State: "retrying"})
	require.Len(t, items, 2)
	for _, i := range items {
		assert.Equal(t, i.Subject == subject, i.MoreAttempts)
	}
}

func TestRetriedPartitionSaysThatItHadMoreAttempts(t *testing.T) {
	db := stuck(t)
	item := listAll(t, db, ops.Filter{Kind: countersign.PartitionSubject, Name: "observer 1"})[0]
	assert.False(t, item.MoreAttempts)
	_, err := ops.Do(t.Context(), db, ops.Decision{Action: ops.Retry, Subject: item.Subject, Operator: "ann", Reason: "fixed"})
	require.NoError(t, err)
	key := eventlog.ObserverKey{Sequence: eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "eu"}), Name: item.Name}
	observer, err := db.ClaimObserver(t.Context(), eventlog.ClaimObserver{Key: key, Holder: "h"})
	require.NoError(t, err)
	failed := []eventlog.PartitionProgress{{Source: "a b/1", Failed: true, Error: "no"}}
	_, err = db.SaveObserver(t.Context(), eventlog.SaveObserver{Key: key, Fence: observer.Fence, Partitions: failed})
	require.NoError(t, err)

	assert.Contains(t, show(t, db, item.Subject).Items[0].Title, "after at least 1 failure")
}

const expired = "the secret certificate has expired"

// newShopInDoubt returns a flow whose call is in doubt because of an error.
func newShopInDoubt(t *testing.T, failure error) (*flowShop, countersign.Subject) {
	s := newFlowShop(t, func(_ *flowShop, f *flow.Run, _ string) (string, error) {
		return flow.Call(f, "charge", fails(failure), nil)
	})
	return s, s.start("42")
}

func TestCallInDoubtHasItsErrorEverywhere(t *testing.T) {
	s, subject := newShopInDoubt(t, errors.New(expired))
	s.Advance(time.Hour)
	s.work()
	story := show(t, s.db, subject)
	assert.Equal(t, expired, story.Items[0].Error)
	assert.Equal(t, expired, entryOf(t, story, "call").Error)
	assert.Equal(t, expired, entryOf(t, story, "attempted").Error)
	assert.False(t, hasSecret(t, story))
	assert.Len(t, listAll(t, s.db, ops.Filter{State: "in_doubt", Error: "certificate"}), 1)
	calls := listAll(t, s.db, ops.Filter{Kind: countersign.DeliverySubject, Error: "certificate"})
	require.Len(t, calls, 1)
	assert.Equal(t, expired, s.item(calls[0].Subject).Error)

	require.NoError(t, s.do(subject, ops.Decision{Action: ops.Erase}))
	assert.NotContains(t, s.item(calls[0].Subject).Error, "certificate")
	assert.Empty(t, listAll(t, s.db, ops.Filter{Kind: countersign.DeliverySubject, Error: "certificate"}))
}

func TestErrorOfACallIsBoundedAndIsText(t *testing.T) {
	s, subject := newShopInDoubt(t, errors.New("begins\x00\xff"+strings.Repeat("<", 1<<20)+"ends"))
	text := s.item(subject).Error
	assert.NoError(t, valid.Text("error", text, occurrence.MaxErrorBytes))
	assert.Regexp(t, `(?s)^begins.*ends$`, text)
}

func TestCallThatItsLookUpRulesOutFailsWithItsError(t *testing.T) {
	s := newFlowShop(t, func(_ *flowShop, f *flow.Run, _ string) (string, error) {
		return flow.Call(f, "charge", fails(errors.New(expired)), func(context.Context, string) (string, bool, error) { return "", false, nil })
	})
	subject := s.start("42")
	s.Advance(time.Hour)
	s.work()
	assert.Contains(t, s.item(subject).Error, "it had no effect: "+expired)
}
