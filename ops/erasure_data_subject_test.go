package ops_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A subjectShop has one job kind, whose handler notes each payload and then does what a test wants.
type subjectShop struct {
	*testing.T
	*countersigntest.Database[*memory.Store]
	db     *memory.Store
	worker *occurrence.Worker
	ofAda  context.Context

	handled []string
	then    func(ctx context.Context, payload string) error
}

var subjectJob = occurrence.Define[string]("note", occurrence.JobOptions{})

func newSubjectShop(t *testing.T) *subjectShop {
	s := &subjectShop{T: t, Database: countersigntest.Memory(t), ofAda: countersign.WithDataSubject(t.Context(), "ada")}
	s.db = s.Open()
	s.then = func(context.Context, string) error { return nil }
	s.worker = occurrence.NewWorker(s.db, countersign.Scope{EventStore: "default"}, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	subjectJob.Handle(s.worker, func(ctx context.Context, payload string, _ occurrence.Claimed) error {
		s.handled = append(s.handled, payload)
		return s.then(ctx, payload)
	})
	return s
}

func (s *subjectShop) record(ctx context.Context, payload string, o occurrence.RecordOptions) {
	s.Helper()
	_, err := subjectJob.Record(ctx, s.db, payload, &o)
	require.NoError(s, err)
}

func (s *subjectShop) erase(ctx context.Context, subject string) ops.DataSubjectErasure {
	s.Helper()
	outcome, err := ops.EraseDataSubject(ctx, s.db, ops.Decision{Operator: "ann", Reason: "request 17"}, subject, nil)
	require.NoError(s, err)
	return outcome
}

// workAfter returns the payloads of the jobs that run when some time has passed.
func (s *subjectShop) workAfter(d time.Duration) []string {
	s.Advance(d)
	s.handled = nil
	countersigntest.Work(s.T, s.worker)
	return s.handled
}

func (s *subjectShop) prune() {
	s.Advance(2 * time.Hour)
	_, err := retention.PruneAll(s.Context(), s.db, retention.Policy{Jobs: time.Hour, Answers: time.Hour, Effects: time.Hour}, nil)
	require.NoError(s, err)
}

func (s *subjectShop) answer(ctx context.Context, id string, handle func(context.Context)) error {
	_, err := once.Do(ctx, s.db, once.Message{Handler: "profile", ID: id, PublishedNow: true}, func(ctx context.Context, _ *memory.Tx) (string, error) {
		handle(ctx)
		return "Main Street 1", nil
	})
	return err
}

func (s *subjectShop) countRows(name string) (n int) {
	for _, table := range engine.Tables() {
		for _, err := range engine.Rows(s.Context(), s.db.Store, table) {
			require.NoError(s, err)
			if table.Name == name {
				n++
			}
		}
	}
	return n
}

var inAWeek = occurrence.RecordOptions{Delay: 7 * 24 * time.Hour}

func TestSharedWorkHasNoDataSubject(t *testing.T) {
	s := newSubjectShop(t)
	s.then = func(ctx context.Context, payload string) error {
		if payload == "first" {
			s.record(ctx, "inherited", inAWeek)
			s.record(ctx, "unique", occurrence.RecordOptions{Delay: inAWeek.Delay, UniqueKey: "index"})
			s.record(ctx, "unique of ada", occurrence.RecordOptions{Delay: inAWeek.Delay, UniqueKey: "cart", DataSubject: "ada"})
			s.record(countersign.WithDataSubject(ctx, ""), "shared", inAWeek)
			countersign.SetDataSubject(ctx, "bea")
			s.record(ctx, "of bea", inAWeek)
		}
		return nil
	}
	s.record(s.ofAda, "first", occurrence.RecordOptions{})
	s.record(t.Context(), "duplicate", occurrence.RecordOptions{Delay: inAWeek.Delay, ID: "1"})
	s.record(s.ofAda, "duplicate", occurrence.RecordOptions{Delay: inAWeek.Delay, ID: "1"})
	schedule := occurrence.Schedule{ID: "weekly", Trigger: subjectJob.Trigger(), Cron: "@weekly", Payload: []byte(`"tick"`)}
	require.NoError(t, s.db.SetSchedule(s.ofAda, occurrence.SetSchedule{Scope: countersign.DefaultScope(), Schedule: schedule}))
	s.workAfter(0)
	s.Advance(inAWeek.Delay)
	_, err := s.db.TickSchedules(s.ofAda, countersign.DefaultScope())
	require.NoError(t, err)

	outcome := s.erase(t.Context(), " ada\n")

	assert.True(t, outcome.IsComplete)
	assert.Equal(t, ops.DataSubjectRecords{Jobs: 3, UnfinishedJobs: 2}, outcome.Erased)
	assert.ElementsMatch(t, []string{"duplicate", "unique", "shared", "of bea", "tick"}, s.workAfter(0))
}

func TestErasureOfADataSubjectHasOneEntryInTheAuditLog(t *testing.T) {
	s := newSubjectShop(t)
	s.record(s.ofAda, "mail", inAWeek)
	require.NoError(t, s.answer(t.Context(), "1", func(ctx context.Context) { countersign.SetDataSubject(ctx, "ada") }))
	require.NoError(t, relay.Send(s.ofAda, s.db, relay.Message{Kind: "mail"}))
	want := ops.DataSubjectRecords{Answers: 1, Jobs: 1, UnfinishedJobs: 1, OutboxMessages: 1, UnsentMessages: 1}

	preview, err := ops.EraseDataSubject(t.Context(), s.db, ops.Decision{DryRun: true}, "ada", nil)
	require.NoError(t, err)
	assert.Equal(t, want, preview.Erased)
	assert.False(t, preview.IsComplete)
	assert.Equal(t, want, s.erase(t.Context(), "ada").Erased)
	again := s.erase(t.Context(), "ada")

	assert.True(t, again.IsComplete)
	assert.Contains(t, again.Warnings[0], "No record has this data subject")
	log, err := s.db.ListActs(t.Context(), audit.ListActs{})
	require.NoError(t, err)
	require.Len(t, log.Acts, 1)
	assert.EqualValues(t, "data-subject/"+again.Hash, log.Acts[0].Subject)
	assert.Equal(t, "request 17 (erased 1 answer, 1 job, 1 outbox message, 0 dead letters and 0 errors; ended 1 unfinished job)", log.Acts[0].Reason)
	assert.ErrorIs(t, s.answer(t.Context(), "1", func(context.Context) { t.Error("it is handled again") }), once.ErrErased)
	assert.Zero(t, s.countRows("data_subjects"))
}

func TestIDThatIsUsedAgainKeepsNoDataSubject(t *testing.T) {
	s := newSubjectShop(t)
	require.NoError(t, s.answer(s.ofAda, "1", func(context.Context) {}))
	s.Advance(2 * time.Hour)
	for pruned := 0; pruned == 0; { // the pass stops before it has come to the labels, as that of an older release does
		step, err := s.db.Prune(t.Context(), retention.Policy{Answers: time.Hour})
		require.NoError(t, err)
		pruned = step.Answers
	}
	require.Equal(t, 1, s.countRows("data_subjects"))
	require.NoError(t, s.answer(t.Context(), "1", func(context.Context) {}))

	assert.Zero(t, s.erase(t.Context(), "ada").Erased)
	assert.Equal(t, "Main Street 1", countersigntest.Answer[string](t, s.db, "profile", "1"))
}

func TestRetentionDeletesDataSubjectsWithTheirRecords(t *testing.T) {
	s := newSubjectShop(t)
	for range 600 { // more than one step looks at
		s.record(s.ofAda, "done", occurrence.RecordOptions{})
	}
	s.record(s.ofAda, "later", inAWeek)
	require.NoError(t, s.answer(s.ofAda, "1", func(context.Context) {}))
	s.workAfter(0)
	s.prune()
	assert.Equal(t, 1, s.countRows("data_subjects"))
}

func TestErasureOfADataSubjectWaitsForAHandlerAndTakesWhatItRecords(t *testing.T) {
	s := newSubjectShop(t)
	s.then = func(ctx context.Context, _ string) error {
		during := s.erase(t.Context(), "ada")
		assert.False(t, during.IsComplete)
		require.Len(t, during.Remains, 1)
		s.record(context.WithoutCancel(ctx), "late", inAWeek)
		return nil
	}
	s.record(s.ofAda, "running", occurrence.RecordOptions{})
	s.workAfter(0)

	assert.True(t, s.erase(t.Context(), "ada").IsComplete)
	assert.Empty(t, s.workAfter(inAWeek.Delay))
}

func TestFlowErasesItsOwnDataSubject(t *testing.T) {
	s := newSubjectShop(t)
	closing, cleaning := flow.Define[int, bool]("close-account", flow.Options{}), flow.Define[int, bool]("clean", flow.Options{})
	closing.Handle(s.worker, func(f *flow.Run, _ int) (bool, error) {
		child, err := cleaning.StartChild(f, "clean", 1)
		if err != nil {
			return false, err
		}
		return child.Wait(f, "cleaned")
	})
	cleaning.Handle(s.worker, func(f *flow.Run, _ int) (bool, error) {
		return flow.Step(f, "erase", func(ctx context.Context, _ string) (bool, error) {
			outcome, err := ops.EraseDataSubject(ctx, s.db, ops.Decision{Operator: "shop", Reason: "closed"}, "ada", nil)
			return outcome.IsComplete && outcome.Caller != "" && len(outcome.LeftAlone) == 2, err
		})
	})
	s.record(s.ofAda, "mail", inAWeek)
	ref, err := closing.Start(s.ofAda, s.db, 1, nil)
	require.NoError(t, err)
	s.FinishFlows(s.worker)

	isComplete, err := ref.Wait(t.Context(), s.db)
	require.NoError(t, err)
	assert.True(t, isComplete)
	assert.Empty(t, s.workAfter(inAWeek.Delay))
	assert.Equal(t, 2, s.erase(t.Context(), "ada").Erased.Jobs)
}

func TestErasureOfADataSubjectNamesItsCallInDoubt(t *testing.T) {
	s := newSubjectShop(t)
	paying := flow.Define[int, int]("pay", flow.Options{})
	paying.Handle(s.worker, func(f *flow.Run, _ int) (int, error) {
		return flow.Call(f, "charge", func(context.Context, string) (int, error) { return 0, errors.New("timeout") }, nil)
	})
	_, err := paying.Start(s.ofAda, s.db, 1, nil)
	require.NoError(t, err)
	s.workAfter(0)

	outcome := s.erase(t.Context(), "ada")

	assert.True(t, outcome.IsComplete)
	require.Len(t, outcome.LeftAlone, 1)
	assert.Contains(t, outcome.LeftAlone[0].Actions, ops.Found)
}

func TestPublisherInheritsTheDataSubjectAndALeasedMessageWaits(t *testing.T) {
	s := newSubjectShop(t)
	require.NoError(t, relay.Send(s.ofAda, s.db, relay.Message{Kind: "mail"}))
	ctx, stop := context.WithCancel(t.Context())
	_ = relay.New(s.db, relay.PublisherFunc(func(ctx context.Context, _ relay.Publication) error {
		defer stop()
		assert.Len(t, s.erase(t.Context(), "ada").Remains, 1)
		s.record(ctx, "of the publisher", inAWeek)
		return nil
	}), relay.Options{}).Run(ctx)

	outcome := s.erase(t.Context(), "ada")
	assert.True(t, outcome.IsComplete)
	assert.Equal(t, ops.DataSubjectRecords{Jobs: 1, UnfinishedJobs: 1, OutboxMessages: 1}, outcome.Erased)
}

func TestConsumerOfJobsInheritsTheirDataSubject(t *testing.T) {
	s := newSubjectShop(t)
	s.record(s.ofAda, "mail", occurrence.RecordOptions{})
	ctx, stop := context.WithCancel(t.Context())
	_ = ack.Once(ctx, ack.Jobs(s.db, countersign.Scope{}), s.db, "mailer", func(context.Context, *memory.Tx, ack.Message) (string, error) {
		stop()
		return "sent", nil
	}, ack.Options{})

	assert.Equal(t, ops.DataSubjectRecords{Jobs: 1, Answers: 1}, s.erase(t.Context(), "ada").Erased)
}

func TestJobOutsideOfItsTenantsQueueInheritsTheTenant(t *testing.T) {
	s := newSubjectShop(t)
	s.then = func(ctx context.Context, payload string) error {
		switch payload {
		case "acme", "other":
			s.record(ctx, "between of "+payload, occurrence.RecordOptions{})
		case "between of acme", "between of other":
			s.record(ctx, "after "+payload, inAWeek)
			s.record(ctx, "shared", occurrence.RecordOptions{Delay: inAWeek.Delay, UniqueKey: "index"})
			return relay.Send(ctx, s.db, relay.Message{Kind: "mail", Payload: []byte(`"` + payload + `"`)})
		}
		return nil
	}
	acme := countersign.Namespace{EventStore: "default", Name: "acme"}
	s.record(t.Context(), "acme", occurrence.RecordOptions{Scope: acme.Scope()})
	s.record(t.Context(), "other", occurrence.RecordOptions{Scope: countersign.Scope{EventStore: "default", Namespace: "other"}})
	s.workAfter(0)
	s.prune()

	outcome, err := ops.EraseTenant(t.Context(), s.db, ops.Decision{Operator: "ann", Reason: "left"}, acme, nil)

	require.NoError(t, err)
	assert.True(t, outcome.IsComplete)
	assert.ElementsMatch(t, []string{"after between of other", "shared"}, s.workAfter(inAWeek.Delay))
	assert.Equal(t, "between of other", countersigntest.Outbox[string](t, s.db, "mail", 1)[0].Payload)
}

func TestRecordsWithoutASubjectAreListed(t *testing.T) {
	s := newSubjectShop(t)
	for _, ctx := range []context.Context{s.ofAda, t.Context(), t.Context()} {
		s.record(ctx, "mail", inAWeek)
		require.NoError(t, relay.Send(ctx, s.db, relay.Message{Kind: "placed"}))
	}
	require.NoError(t, s.answer(s.ofAda, "1", func(context.Context) {}))
	require.NoError(t, s.answer(t.Context(), "2", func(context.Context) {}))
	want := []ops.RecordsWithoutSubject{
		{Records: "answers", Name: "profile", Count: 1}, {Records: "jobs", Name: "note", Count: 2}, {Records: "outbox messages", Name: "placed", Count: 2},
	}
	for range 2 { // erased records have no subject any more, and no data either
		groups, err := ops.ListWithoutSubject(t.Context(), s.db)
		require.NoError(t, err)
		assert.Equal(t, want, groups)
		s.erase(t.Context(), "ada")
	}
}

func TestErasureOfADataSubjectRefusesBadInput(t *testing.T) {
	s := newSubjectShop(t)
	s.record(s.ofAda, "mail", occurrence.RecordOptions{})
	signed := ops.Decision{Operator: "ann", Reason: "asked"}
	erase := func(db store.Backend, d ops.Decision, subject string) error {
		_, err := ops.EraseDataSubject(t.Context(), db, d, subject, nil)
		return err
	}
	assert.ErrorIs(t, erase(s.db, signed, " "), countersign.ErrMalformed)
	assert.ErrorIs(t, erase(s.db, ops.Decision{Operator: "ann"}, "ada"), countersign.ErrMalformed)
	assert.ErrorIs(t, erase(adapter.Of(s.db), signed, "ada"), errors.ErrUnsupported)
	assert.ErrorIs(t, s.db.InTx(t.Context(), func(ctx context.Context, tx *memory.Tx) error {
		_, err := ops.EraseDataSubject(ctx, tx, signed, "ada", nil)
		return err
	}), countersign.ErrMalformed)
	assert.Equal(t, []string{"mail"}, s.workAfter(0))
}
