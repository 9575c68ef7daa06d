package ops_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// observe appends an event whose Subject is Ada, and lets an observer handle it.
func (s *subjectShop) observe(handle func(ctx context.Context)) {
	log := eventlog.Log(countersign.Namespace{EventStore: "default", Name: "default"})
	_, err := s.db.RegisterEventTypes(s.Context(), eventlog.RegisterEventTypes{EventStore: "default", Types: []eventlog.EventType{{ID: "closed", Schema: []byte("true")}}})
	require.NoError(s, err)
	_, err = eventlog.NewClient(s.db, log).Append(s.Context(), eventlog.Event{Type: "closed", Source: "account-7", Subject: "ada", Content: []byte("{}")})
	require.NoError(s, err)
	observer, err := eventlog.NewObserver(s.db, func(ctx context.Context, _ eventlog.Delivery) error {
		handle(ctx)
		return nil
	}, eventlog.ObserverOptions{Name: "closures", Sequence: log})
	require.NoError(s, err)
	require.NoError(s, observer.CatchUp(s.Context()))
}

func TestErasureWaitsForTheJobsOfAnObserverAndThenErasesThem(t *testing.T) {
	s := newSubjectShop(t)
	s.then = func(ctx context.Context, payload string) error {
		if payload == "clean-up" {
			s.record(ctx, "follow-up", inAWeek)
		}
		return nil
	}
	s.observe(func(ctx context.Context) {
		s.record(ctx, "clean-up", occurrence.RecordOptions{})
		s.record(ctx, "unique", occurrence.RecordOptions{UniqueKey: "digest"})
		countersign.SetDataSubject(ctx, "ada")
		s.record(ctx, "named", occurrence.RecordOptions{})
	})
	preview := s.preview("ada")
	outcome := s.erase(t.Context(), "ada")
	assert.Equal(t, ops.DataSubjectRecords{Jobs: 1, UnfinishedJobs: 1}, outcome.Erased)
	assert.Equal(t, preview.Erased, outcome.Erased)
	assert.False(t, outcome.IsComplete)
	assert.Len(t, outcome.Remains, 2)
	assert.ElementsMatch(t, []string{"clean-up", "unique"}, s.workAfter(0))

	outcome = s.erase(t.Context(), "ada")
	assert.Equal(t, ops.DataSubjectRecords{Jobs: 2}, outcome.Erased)
	assert.False(t, outcome.IsComplete)
	assert.Equal(t, []string{"follow-up"}, s.workAfter(inAWeek.Delay))

	outcome = s.erase(t.Context(), "ada")
	assert.Equal(t, ops.DataSubjectRecords{Jobs: 1}, outcome.Erased)
	assert.True(t, outcome.IsComplete)
}

func TestErasureSaysWhatToDoAboutAQuarantinedJobThatHasInheritedTheSubject(t *testing.T) {
	s := newSubjectShop(t)
	s.then = func(context.Context, string) error { return occurrence.Never(assert.AnError) }
	s.observe(func(ctx context.Context) { s.record(ctx, "clean-up", occurrence.RecordOptions{}) })
	s.record(s.ofAda, "index", occurrence.RecordOptions{UniqueKey: "index/ada"})
	s.workAfter(0)

	remains := s.erase(t.Context(), "ada").Remains
	require.Len(t, remains, 2)
	for _, job := range remains {
		assert.Equal(t, "quarantined", job.State)
		assert.Contains(t, job.Obstacle, "If it is quarantined, retry or cancel it.")
	}
}

func TestErasureWaitsForTheMessagesOfAnObserver(t *testing.T) {
	s := newSubjectShop(t)
	s.observe(func(ctx context.Context) { assert.NoError(t, relay.Send(ctx, s.db, relay.Message{Kind: "goodbye"})) })
	outcome := s.erase(t.Context(), "ada")
	assert.Zero(t, outcome.Erased)
	assert.Len(t, outcome.Remains, 1)

	ctx, stop := context.WithCancel(t.Context())
	accept := relay.PublisherFunc(func(context.Context, relay.Publication) error {
		stop()
		return nil
	})
	require.ErrorIs(t, relay.New(s.db, accept, relay.Options{}).Run(ctx), context.Canceled)
	outcome = s.erase(t.Context(), "ada")
	assert.Equal(t, ops.DataSubjectRecords{OutboxMessages: 1}, outcome.Erased)
	assert.True(t, outcome.IsComplete)
}

func TestErasureLeavesAnObserversFlowItsEndedChild(t *testing.T) {
	s := newSubjectShop(t)
	parent := flow.Define[string, string]("close", flow.Options{})
	child := flow.Define[string, string]("refund", flow.Options{})
	child.Handle(s.worker, func(*flow.Run, string) (string, error) { return "refunded", nil })
	parent.Handle(s.worker, func(f *flow.Run, _ string) (string, error) {
		started, err := child.StartChild(f, "refund", "")
		if err != nil {
			return "", err
		}
		result, err := started.Wait(f, "refunded")
		if err != nil {
			return "", err
		}
		return result, flow.Sleep(f, "grace", time.Hour)
	})
	s.observe(func(ctx context.Context) {
		_, err := parent.Start(ctx, s.db, "", &occurrence.RecordOptions{ID: "1"})
		assert.NoError(t, err)
	})
	s.workAfter(0)
	assert.Zero(t, s.erase(t.Context(), "ada").Erased)
	s.workAfter(time.Hour)
	assert.Equal(t, ops.DataSubjectRecords{Jobs: 2}, s.erase(t.Context(), "ada").Erased)
}

func TestTwoErasingJobsOfAnObserverDoNotWaitForEachOther(t *testing.T) {
	s := newSubjectShop(t)
	var completed []string
	s.then = func(ctx context.Context, payload string) error {
		if !s.erase(ctx, "ada").IsComplete {
			return occurrence.Snooze(time.Hour)
		}
		completed = append(completed, payload)
		return nil
	}
	s.observe(func(ctx context.Context) {
		s.record(ctx, "older", occurrence.RecordOptions{Delay: time.Minute})
		s.record(ctx, "younger", occurrence.RecordOptions{})
	})
	for _, d := range []time.Duration{0, time.Minute, time.Hour} {
		s.workAfter(d)
	}
	assert.Equal(t, []string{"older", "younger"}, completed)
}
