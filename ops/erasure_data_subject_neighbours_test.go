package ops_test

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestTwoJobsThatEraseOneSubjectLeaveOneToFinish(t *testing.T) {
	s := newSubjectShop(t)
	s.record(s.ofAda, "first", occurrence.RecordOptions{})
	s.record(s.ofAda, "second", occurrence.RecordOptions{})
	claim := occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "w", Max: 2, Lease: time.Minute}
	claim.Definitions = map[string]occurrence.Definition{"note": {}}
	jobs, err := s.db.ClaimOccurrences(t.Context(), claim)
	require.NoError(t, err)
	require.Len(t, jobs, 2)

	for _, job := range []occurrence.Claimed{jobs[1], jobs[0]} {
		outcome := s.erase(countersign.WithCause(t.Context(), countersign.NewSubject(countersign.JobSubject, job.ID)), "ada")
		assert.False(t, outcome.IsComplete)
	}
	for i, want := range []occurrence.State{occurrence.InProgress, occurrence.Cancelled} {
		job, err := s.db.ReadOccurrence(t.Context(), occurrence.ReadOccurrence{Scope: claim.Scope, ID: jobs[i].ID})
		require.NoError(t, err)
		assert.Equal(t, want, job.State)
	}
}

func TestErasureOfADataSubjectKeepsTheValuesOfASharedLimitKey(t *testing.T) {
	s := newSubjectShop(t)
	for _, key := range []string{"ada", "her company"} {
		require.NoError(t, s.db.ConfigureLimitKey(t.Context(), occurrence.ConfigureLimitKey{EventStore: "default", Limit: "endpoint", Key: key, Concurrency: 10}))
		s.record(s.ofAda, "hook", occurrence.RecordOptions{LimitKey: key})
	}
	require.Equal(t, 2, s.countRows("limit_keys"))
	assert.True(t, s.erase(t.Context(), "ada").IsComplete)
	assert.Equal(t, 1, s.countRows("limit_keys"))
}

// oneLetter is a source with at most one delivery, whose dead letter can be replayed.
type oneLetter struct {
	message ack.Message
	taken   sync.Once
}

func (s *oneLetter) Receive(ctx context.Context) (d ack.Delivery, err error) {
	if s.message.ID != "" {
		s.taken.Do(func() { d = s })
	}
	if d == nil {
		<-ctx.Done()
	}
	return d, ctx.Err()
}

func (*oneLetter) Confirms() bool                                    { return true }
func (s *oneLetter) Message() ack.Message                            { return s.message }
func (*oneLetter) Ack(context.Context) (bool, error)                 { return true, nil }
func (*oneLetter) Nack(context.Context, string, time.Duration) error { return nil }
func (*oneLetter) Extend(context.Context) error                      { return nil }
func (*oneLetter) Reject(context.Context, string) error              { return nil }
func (*oneLetter) DecodeLetter(e ack.Envelope) (ack.Message, error) {
	return ack.Message{Payload: e.Body}, nil
}

func TestReplayKeepsAndNamesTheDataSubjectOfItsLetter(t *testing.T) {
	type handler = func(context.Context, *memory.Tx, ack.Message) (string, error)
	fails := func(context.Context, *memory.Tx, ack.Message) (string, error) { return "", errors.New("down") }
	failsForAda := func(ctx context.Context, tx *memory.Tx, m ack.Message) (string, error) {
		countersign.SetDataSubject(ctx, "ada")
		return fails(ctx, tx, m)
	}
	answers := func(context.Context, *memory.Tx, ack.Message) (string, error) { return "Main Street 1", nil }
	for _, c := range []struct {
		first, replay handler
		want          ops.DataSubjectRecords
	}{
		{fails, failsForAda, ops.DataSubjectRecords{DeadLetters: 1}},
		{failsForAda, answers, ops.DataSubjectRecords{Answers: 1, DeadLetters: 1, Errors: 1}}, // both are of the first delivery
		{failsForAda, fails, ops.DataSubjectRecords{DeadLetters: 1, Errors: 1}},               // the letter must not take its refusal along uncounted
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newSubjectShop(t)
			consume := func(source *oneLetter, h handler) {
				ctx, stop := context.WithTimeout(t.Context(), time.Minute)
				defer stop()
				err := ack.Once(ctx, source, s.db, "billing", h, ack.Options{Logger: slog.New(slog.DiscardHandler), AttemptLimit: 1})
				require.ErrorIs(t, err, context.DeadlineExceeded)
			}
			consume(&oneLetter{message: ack.Message{ID: "1", Key: "o1", Payload: []byte("body"), PublishedAt: s.Now(), ReceiveCount: 1}}, c.first)
			_, err := ops.Do(t.Context(), s.db, ops.Decision{Action: ops.Replay, Subject: "delivery/billing:o1", Operator: "ann", Reason: "fixed"})
			require.NoError(t, err)
			consume(&oneLetter{}, c.replay)

			assert.Equal(t, c.want, s.erase(t.Context(), "ada").Erased)
			assert.Zero(t, s.countRows("dead_letter_parts"))
		})
	}
}

// The first attempt fails before it knows its person, so only the answer leads to that attempt's error.
func TestErasureOfAnAnswerTakesTheErrorsOfEarlierAttempts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSubjectShop(t)
		message := once.Message{Handler: "billing", ID: "o1", Body: []byte("body"), PublishedAt: s.Now()}
		source := &oneLetter{message: ack.Message{ID: "1", Key: message.ID, Payload: message.Body, PublishedAt: s.Now(), ReceiveCount: 1}}
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		fails := func(context.Context, *memory.Tx, ack.Message) (string, error) {
			return "", errors.New("no card of Ada")
		}
		err := ack.Once(ctx, source, s.db, message.Handler, fails, ack.Options{Logger: slog.New(slog.DiscardHandler)})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		_, err = once.Do(s.ofAda, s.db, message, func(context.Context, *memory.Tx) (string, error) { return "paid", nil })
		require.NoError(t, err)
		require.Equal(t, 1, s.countRows("failed_attempts"))

		assert.True(t, s.erase(t.Context(), "ada").IsComplete)
		assert.Zero(t, s.countRows("failed_attempts"))
	})
}

func TestDataSubjectOfAStepEndsWithIt(t *testing.T) {
	s := newSubjectShop(t)
	batch := flow.Define[int, bool]("batch", flow.Options{})
	batch.Handle(s.worker, func(f *flow.Run, _ int) (bool, error) {
		_, err := flow.Step(f, "ada", func(ctx context.Context, _ string) (bool, error) {
			countersign.SetDataSubject(ctx, "ada")
			s.record(ctx, "of ada", inAWeek)
			return true, nil
		})
		if err != nil {
			return false, err
		}
		return flow.Step(f, "all", func(ctx context.Context, _ string) (bool, error) {
			s.record(ctx, "shared", inAWeek)
			return true, nil
		})
	})
	_, err := batch.Start(t.Context(), s.db, 1, nil)
	require.NoError(t, err)
	s.workAfter(0)

	s.erase(t.Context(), "ada")
	assert.Equal(t, []string{"shared"}, s.workAfter(inAWeek.Delay))
}

func TestPendingRowsWithoutASubjectAreListed(t *testing.T) {
	s := newSubjectShop(t)
	incident.InsertRows(t, s.db.Store, 0, incident.Row{"kind": "mail"}, incident.Row{"kind": "mail", "data_subject": "ada"})
	groups, err := ops.ListWithoutSubject(t.Context(), s.db)
	require.NoError(t, err)
	assert.Equal(t, []ops.RecordsWithoutSubject{{Records: "jobs", Name: "mail", Count: 1}}, groups)
}
