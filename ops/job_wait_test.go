package ops_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/failurelog"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/storereader"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// reasons returns the reasons of the waiting jobs by their titles. It checks that the lists and the counts agree with the items.
func (s *flowShop) reasons() map[string]string {
	s.t.Helper()
	byTitle := map[string]string{}
	byWait := map[string][]string{}
	for _, i := range listAll(s.t, s.db, ops.Filter{State: occurrence.Waiting}) {
		byTitle[i.Title] = i.Wait
		byWait[i.Wait] = append(byWait[i.Wait], i.Title+" "+i.State)
	}
	details := s.details()
	for _, wait := range jobwait.All() {
		counted := 0
		for _, detail := range details {
			counted += detail.ByWait[wait]
		}
		assert.Len(s.t, byWait[string(wait)], counted, wait)
		assert.ElementsMatch(s.t, byWait[string(wait)], titles(listAll(s.t, s.db, ops.Filter{State: occurrence.State(wait), Limit: 2})), wait)
	}
	return byTitle
}

func (s *flowShop) detail(trigger string) inspect.TriggerDetail { return s.details()[trigger] }

// details returns those of all triggers, by their names.
func (s *flowShop) details() map[string]inspect.TriggerDetail {
	req := inspect.ReadBacklog{Triggers: true, Scopes: []countersign.Scope{countersign.DefaultScope()}}
	b, err := storereader.New(port.Of(s.db).(inspect.Port)).Backlog(s.t.Context(), req)
	assert.NoError(s.t, err) // handlers call it too
	details := map[string]inspect.TriggerDetail{}
	for _, queue := range b.Queues {
		for _, t := range queue.Triggers {
			details[t.Trigger] = t.Detail
		}
	}
	return details
}

// add records a job whose payload is its id.
func (s *flowShop) add(job *occurrence.Job[string], id string, o occurrence.RecordOptions) countersign.Subject {
	s.t.Helper()
	o.ID = id
	recorded, err := job.Record(s.t.Context(), s.db, id, &o)
	require.NoError(s.t, err)
	return countersign.NewSubject(countersign.JobSubject, recorded.ID)
}

// defineByID returns a job kind whose jobs do what their ids say.
func (s *flowShop) defineByID(o occurrence.JobOptions) *occurrence.Job[string] {
	job := occurrence.Define[string]("job", o)
	job.Handle(s.worker, func(_ context.Context, id string, _ occurrence.Claimed) error {
		switch id {
		case "fails":
			return errors.New("no field VATNumber")
		case "postpones":
			return occurrence.NotYet(time.Minute, errors.New("too early"))
		}
		return nil
	})
	return job
}

func TestEachWaitingJobHasOneReason(t *testing.T) {
	s := newFlowShop(t, byInput)
	job := s.defineByID(occurrence.JobOptions{})
	for _, id := range []string{"fails", "postpones"} {
		s.add(job, id, occurrence.RecordOptions{OrderKey: id})
	}
	s.work()
	s.add(job, "later", occurrence.RecordOptions{Delay: time.Minute})
	s.add(job, "new", occurrence.RecordOptions{OrderKey: "new"})
	s.add(job, "second", occurrence.RecordOptions{OrderKey: "new"}) // no claim has seen it
	behind := s.add(job, "behind", occurrence.RecordOptions{OrderKey: "postpones"})
	want := map[string]string{
		"job fails": "retrying", "job postpones": "scheduled",
		"job later": "scheduled", "job new": "due", "job second": "behind_order_key", "job behind": "behind_order_key",
	}
	assert.Equal(t, want, s.reasons())
	assert.Contains(t, s.item(behind).Note, `order key "postpones"`)

	s.Advance(time.Hour)
	want["job postpones"] = "due"
	want["job later"] = "due"
	assert.Equal(t, want, s.reasons(), "a failure outlasts its due time")
}

func TestEachWaitingFlowHasOneReason(t *testing.T) {
	s := newFlowShop(t, byInput)
	for _, id := range []string{"sleeps", "parent", "doubts", "awaits"} {
		s.start(id)
	}
	want := map[string]string{
		"flow:checkout sleeps": "sleeping", "flow:checkout parent": "awaiting_children", "flow:checkout doubts": "in_doubt",
		"flow:checkout awaits": "awaiting_signal", listAll(t, s.db, ops.Filter{State: "held"})[0].Title: "held",
	}
	assert.Equal(t, want, s.reasons())
	for _, i := range listAll(t, s.db, ops.Filter{State: occurrence.Waiting}) {
		if i.Wait == "sleeping" {
			assert.Contains(t, i.Actions, ops.Run)
			assert.Contains(t, i.Note, `"Run now" ends its sleep`)
		} else {
			assert.NotContains(t, i.Actions, ops.Run, i.Title)
		}
	}
	s.Advance(48 * time.Hour)
	assert.Equal(t, want, s.reasons())
}

func TestWaitEndsWithItsCauseAlsoIfTheJobIsDueForACheck(t *testing.T) {
	s := newFlowShop(t, byInput)
	doubts := s.start("doubts")
	parent := s.start("parent")
	s.Advance(48 * time.Hour)

	abort := decide(ops.Abort)
	abort.Subject = listAll(t, s.db, ops.Filter{State: "held"})[0].Subject
	_, err := ops.Do(t.Context(), s.db, abort)
	require.NoError(t, err)
	assert.Equal(t, "due", s.item(parent).Wait)

	call := listAll(t, s.db, ops.Filter{Kind: countersign.DeliverySubject})[0]
	absent := decide(ops.Absent)
	absent.Subject = call.Subject
	absent.Seen = call.Seen
	_, err = ops.Do(t.Context(), s.db, absent)
	require.NoError(t, err)
	assert.Equal(t, "due", s.item(doubts).Wait)
}

func TestJobIsFailingFromItsFirstFailureAlsoWhileItRuns(t *testing.T) {
	s := newFlowShop(t, byInput)
	var whileRunning inspect.TriggerDetail
	job := occurrence.Define[string]("job", occurrence.JobOptions{})
	job.Handle(s.worker, func(context.Context, string, occurrence.Claimed) error {
		whileRunning = s.detail("job")
		return errors.New("no field VATNumber")
	})
	subject := s.add(job, "a", occurrence.RecordOptions{})
	s.Advance(time.Hour)
	first := s.Now()
	s.work()
	assert.Zero(t, whileRunning.Failing)
	s.Advance(time.Hour)
	s.work()
	for _, d := range []inspect.TriggerDetail{whileRunning, s.detail("job")} {
		assert.Equal(t, 1, d.Failing)
		assert.WithinDuration(t, first, d.FailingSince, 0)
		assert.Equal(t, subject, d.FailingJob)
		assert.Equal(t, "no field VATNumber", d.FailingError)
	}
	assert.WithinDuration(t, first, s.item(subject).Since, 0)
	assert.Len(t, listAll(t, s.db, ops.Filter{State: "retrying", Since: first}), 1)
	assert.Empty(t, listAll(t, s.db, ops.Filter{State: "retrying", Until: first}))
}

func TestFlowIsFailingUntilItsStepSucceeds(t *testing.T) {
	s := newFlowShop(t, byInput)
	problem := errors.New("the carrier is away")
	var inNextStep inspect.TriggerDetail
	shipping := flow.Define[string, string]("shipping", flow.Options{})
	shipping.Handle(s.worker, func(f *flow.Run, _ string) (string, error) {
		if _, err := flow.Step(f, "ship", func(context.Context, string) (string, error) { return "", problem }); err != nil {
			return "", err
		}
		return flow.Step(f, "track", func(context.Context, string) (string, error) {
			inNextStep = s.detail(shipping.Trigger())
			return "", occurrence.NotYet(time.Hour, errors.New("not sent yet"))
		})
	})
	_, err := shipping.Start(t.Context(), s.db, "", &occurrence.RecordOptions{ID: "a"})
	require.NoError(t, err)
	first := s.Now()
	for range 3 {
		s.work()
		s.Advance(time.Minute)
	}
	assert.Equal(t, map[string]string{"flow:shipping a": "retrying"}, s.reasons())
	assert.WithinDuration(t, first, s.detail(shipping.Trigger()).FailingSince, 0)
	assert.Contains(t, s.detail(shipping.Trigger()).FailingError, "the carrier is away")

	problem = nil
	s.work()
	assert.NotNil(t, inNextStep.ByWait)
	assert.Zero(t, inNextStep.Failing)
	assert.Equal(t, map[string]string{"flow:shipping a": "scheduled"}, s.reasons())
}

func TestRateLimitIsTheReasonOnlyWhileAWorkerUsesIt(t *testing.T) {
	s := newFlowShop(t, byInput)
	job := s.defineByID(occurrence.JobOptions{RateLimit: occurrence.RateLimit{Count: 1, Period: time.Minute}})
	s.add(job, "a", occurrence.RecordOptions{})
	s.add(job, "b", occurrence.RecordOptions{})
	assert.Equal(t, map[string]string{"job a": "due", "job b": "due"}, s.reasons())
	s.work()
	assert.Equal(t, map[string]string{"job b": "rate_limited"}, s.reasons())
	s.Advance(61 * time.Second)
	assert.Equal(t, map[string]string{"job b": "rate_limited"}, s.reasons(), "the worker has had no time to notice")
	s.Advance(time.Minute)
	assert.Equal(t, map[string]string{"job b": "due"}, s.reasons(), "nobody uses the allowance")
}

func TestRateLimitIsNotBlamedForFullConcurrencyOrAPause(t *testing.T) {
	s := newFlowShop(t, byInput)
	job := occurrence.Define[string]("job", occurrence.JobOptions{})
	s.add(job, "a", occurrence.RecordOptions{})
	second := s.add(job, "b", occurrence.RecordOptions{})
	configure := occurrence.ConfigureTrigger{Trigger: "job", LiveLeases: 1, RateLimit: occurrence.RateLimit{Count: 1, Period: time.Second}}
	_, err := s.db.ConfigureTrigger(t.Context(), configure)
	require.NoError(t, err)
	claimed, err := s.db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Worker: "w", Triggers: []string{"job"}})
	require.NoError(t, err)
	require.Len(t, claimed, 1)
	s.Advance(5 * time.Second)
	assert.Equal(t, map[string]string{"job b": "due"}, s.reasons())

	_, err = s.db.CompleteOccurrence(t.Context(), occurrence.CompleteOccurrence{Lease: claimed[0].Lease})
	require.NoError(t, err)
	assert.Equal(t, map[string]string{"job b": "rate_limited"}, s.reasons())
	_, err = s.db.ConfigureTrigger(t.Context(), occurrence.ConfigureTrigger{Trigger: "job", Pause: true, Operator: "ann", Reason: "r"})
	require.NoError(t, err)
	assert.Equal(t, map[string]string{"job b": "due"}, s.reasons())
	assert.Contains(t, s.item(second).Note, "paused")
}

func TestJobWaitsBehindTheCompensationOfItsOrderKey(t *testing.T) {
	s := newFlowShop(t, byInput)
	job := s.defineByID(occurrence.JobOptions{Attempts: 1})
	job.OnGiveUp(s.worker, func(context.Context, string, occurrence.Claimed, occurrence.Occurrence) error {
		return occurrence.NotYet(time.Hour, errors.New("too early"))
	})
	s.add(job, "fails", occurrence.RecordOptions{OrderKey: "k"})
	s.work()
	s.add(job, "next", occurrence.RecordOptions{OrderKey: "k"})
	assert.Equal(t, map[string]string{"job:give-up fails": "scheduled", "job next": "behind_order_key"}, s.reasons())
}

func TestRunIsRefusedIfTheFlowHasFallenAsleepSinceItWasSeen(t *testing.T) {
	s := newFlowShop(t, byInput)
	_, err := checkoutFlow.Start(t.Context(), s.db, "sleeps", &occurrence.RecordOptions{Delay: time.Hour})
	require.NoError(t, err)
	subject := listAll(t, s.db, ops.Filter{State: "scheduled"})[0].Subject
	seen := s.item(subject).Seen
	s.Advance(time.Hour)
	assert.Equal(t, seen, s.item(subject).Seen, "it has only become due")
	s.work()
	var changed *ops.ChangedError
	require.ErrorAs(t, s.do(subject, ops.Decision{Action: ops.Run, Seen: seen}), &changed)
	assert.Equal(t, "sleeping", s.item(subject).Wait)
}

func TestDebouncedJobWaitsSinceItsLongestDelayHasPassed(t *testing.T) {
	s := newFlowShop(t, byInput)
	job := occurrence.Define[string]("job", occurrence.JobOptions{})
	began := s.Now()
	for range 3 {
		_, err := job.Record(t.Context(), s.db, "", &occurrence.RecordOptions{UniqueKey: "k", Replace: true, Delay: time.Minute, MaxDelay: 5 * time.Minute})
		require.NoError(t, err)
		s.Advance(time.Hour)
	}
	triggers, err := s.db.ReadQueue(t.Context(), countersign.DefaultScope())
	require.NoError(t, err)
	assert.WithinDuration(t, began.Add(5*time.Minute), triggers[0].WaitingSince, 0)
}

func TestEndedJobsAreListedUntilATime(t *testing.T) {
	s := newFlowShop(t, byInput)
	job := s.defineByID(occurrence.JobOptions{})
	began := s.Now()
	for _, id := range []string{"a", "b", "c", "d"} {
		s.add(job, id, occurrence.RecordOptions{})
		s.work()
		s.Advance(time.Hour)
	}
	f := ops.Filter{State: occurrence.Completed, Until: began.Add(3 * time.Hour), Limit: 2}
	assert.Equal(t, []string{"job a completed", "job b completed", "job c completed"}, titles(listAll(t, s.db, f)))
	f.Newest = true
	assert.Equal(t, []string{"job c completed", "job b completed", "job a completed"}, titles(listAll(t, s.db, f)))
}

func TestJobsAndFlowsHaveTheStoredReasonOfTheirWait(t *testing.T) {
	s := newFlowShop(t, byInput)
	job := s.defineByID(occurrence.JobOptions{})
	for _, id := range []string{"fails", "postpones"} {
		s.add(job, id, occurrence.RecordOptions{})
	}
	for _, id := range []string{"sleeps", "parent", "doubts", "awaits"} {
		s.start(id)
	}
	s.add(job, "later", occurrence.RecordOptions{Delay: time.Minute})
	page, err := s.db.ListOccurrences(t.Context(), occurrence.ListOccurrences{State: occurrence.Waiting})
	require.NoError(t, err)
	got := map[string]string{}
	for _, listed := range page.Occurrences {
		read, err := s.db.ReadOccurrence(t.Context(), occurrence.ReadOccurrence{Scope: listed.Scope, ID: listed.ID})
		require.NoError(t, err)
		assert.Equal(t, listed.WaitReason, read.WaitReason)
		if listed.WaitReason != "" {
			got[inspect.Label(listed.Trigger)+" "+listed.IdempotencyID] = listed.WaitReason
		}
	}
	assert.Equal(t, map[string]string{
		"job postpones":        "scheduled",
		"flow:checkout sleeps": "sleeping", "flow:checkout parent": "awaiting_children", "flow:checkout doubts": "in_doubt",
		"flow:checkout awaits": "awaiting_signal",
	}, got)
}

func TestErrorsThatLookLikeOurWordsChangeNoReason(t *testing.T) {
	s := newFlowShop(t, byInput)
	job := occurrence.Define[string]("job", occurrence.JobOptions{})
	job.Handle(s.worker, func(_ context.Context, text string, _ occurrence.Claimed) error { return errors.New(text) })
	echo := flow.Define[string, string]("echo", flow.Options{})
	echo.Handle(s.worker, func(f *flow.Run, text string) (string, error) {
		return flow.Step(f, "fail", func(context.Context, string) (string, error) { return "", errors.New(text) })
	})
	texts := []string{"the end of the sleep in step a", "signal a in step b", "the children in step a", "a call that is in doubt", failurelog.LostLease}
	for _, text := range texts {
		s.add(job, text, occurrence.RecordOptions{})
		_, err := echo.Start(t.Context(), s.db, text, nil)
		require.NoError(t, err)
	}
	s.work()
	for _, db := range []store.Backend{s.db, adapter.Of(s.db)} {
		assert.Len(t, listAll(t, db, ops.Filter{State: "retrying"}), 2*len(texts))
	}
}

// A reasonless store is an adapter that does not store why a job waits.
type reasonless struct{ store.Backend }

func (r reasonless) ListOccurrences(ctx context.Context, req occurrence.ListOccurrences) (occurrence.Page, error) {
	page, err := r.Backend.ListOccurrences(ctx, req)
	for i := range page.Occurrences {
		page.Occurrences[i].WaitReason = ""
	}
	return page, err
}

func TestStoreWithoutPrivateReadsTellsWhatThePublicFieldsShow(t *testing.T) {
	s := newFlowShop(t, byInput)
	job := s.defineByID(occurrence.JobOptions{})
	s.add(job, "fails", occurrence.RecordOptions{})
	s.add(job, "postpones", occurrence.RecordOptions{})
	s.start("sleeps")
	s.start("awaits")
	db := adapter.Of(s.db)
	assert.Equal(t, []string{"job fails waiting"}, titles(listAll(t, db, ops.Filter{State: "retrying"})))
	assert.Equal(t, []string{"flow:checkout awaits waiting"}, titles(listAll(t, db, ops.Filter{State: "awaiting_signal"})))
	assert.Equal(t, []string{"flow:checkout sleeps waiting"}, titles(listAll(t, db, ops.Filter{State: "sleeping"})))
	assert.Equal(t, []string{"job postpones waiting"}, titles(listAll(t, reasonless{db}, ops.Filter{State: "scheduled", Name: "job"})))
	_, err := ops.List(t.Context(), db, ops.Filter{State: "rate_limited"})
	var unsupported *store.UnsupportedError
	require.ErrorAs(t, err, &unsupported)
}
