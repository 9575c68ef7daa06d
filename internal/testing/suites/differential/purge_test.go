package differential

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/require"
)

// These tests have enough records for the ranges of a driver.Purger. Backends without one must come to the same end.
func TestPruningOfManyRecordsSparesTheFewThatMustStay(t *testing.T) {
	onEachBackend(t, pruneManyAnswers, pruneAnswersWithLetters, pruneManyJobs, pruneBesideAnErasure)
}

func TestJobWhoseIDHasExpiredIsDeletedInOneStep(t *testing.T) {
	onEachBackend(t, pruneExpiredIDs, pruneBesideAReusedID)
}

// answer handles messages in one transaction. It returns what was known of each.
func (s *jobStore) answer(keys ...once.Key) (known []*once.Record) {
	s.Helper()
	require.NoError(s, store.Atomically(s.Context(), s.db, func(ctx context.Context, tx store.Backend) error {
		known = nil
		for _, key := range keys {
			found, err := tx.(once.Tx).LockMessage(ctx, key)
			if err == nil && found == nil {
				err = tx.(once.Tx).RecordAnswer(ctx, once.Record{Key: key, Answer: []byte("1")})
			}
			if err != nil {
				return err
			}
			known = append(known, found)
		}
		return nil
	}))
	return known
}

func (s *jobStore) pruneAnswers() int {
	s.Helper()
	pruned, err := retention.PruneAll(s.Context(), s.engine, retention.Policy{Answers: time.Hour}, nil)
	require.NoError(s, err)
	return pruned.Answers
}

func messagesOf(handler string, count int) (keys []once.Key) {
	for n := range count {
		keys = append(keys, once.Key{Handler: handler, ID: fmt.Sprintf("%02d", n), BodySum: [32]byte{1}, PublishedNow: true})
	}
	return keys
}

func pruneManyAnswers(s *jobStore) {
	old := append(messagesOf("many", 20), messagesOf("few", 2)...)
	old[3].KindSum = 7
	old[4].KindSum, old[4].KeepsID = 7, true
	undated := once.Key{Handler: "many", ID: "05 undated"}
	s.answer(append(old, undated)...)
	failing := deadletter.Message{Handler: "many", ID: "09 failing"}
	letters := port.Of(s.db).Letters()
	_, err := letters.CountFailure(s.Context(), failing, "no")
	require.NoError(s, err)
	s.answer(once.Key{Handler: failing.Handler, ID: failing.ID, PublishedNow: true})
	s.advance(2 * time.Hour)
	young := once.Key{Handler: "many", ID: "07 young", PublishedNow: true}
	s.answer(young)

	require.Equal(s, len(old)+1, s.pruneAnswers())
	_, err = letters.CountFailure(s.Context(), deadletter.Message{Handler: "many", ID: "other"}, "no")
	require.NoError(s, err)
	attempts, err := letters.CountFailure(s.Context(), failing, "no")
	require.NoError(s, err)
	require.Equal(s, 1, attempts, "the old count has gone with the answer")
	known := s.answer(old[3], old[4], undated, young)
	require.Nil(s, known[0])
	require.Equal(s, &once.Record{Key: known[1].Key}, known[1], "only the id is left")
	require.EqualValues(s, 7, known[1].KindSum)
	require.NotEmpty(s, known[2].Answer)
	require.NotEmpty(s, known[3].Answer)
	for _, handler := range []string{"many", "few"} {
		err := store.Atomically(s.Context(), s.db, func(ctx context.Context, tx store.Backend) error {
			_, err := tx.(once.Tx).LockMessage(ctx, once.Key{Handler: handler, ID: "late", PublishedAt: known[1].PublishedAt})
			return err
		})
		require.ErrorAs(s, err, new(*countersign.RetentionGapError), handler)
	}
	s.advance(2 * time.Hour)
	require.Equal(s, 2, s.pruneAnswers())
}

// A letter with another body contests its message's id, which must then stay.
func pruneAnswersWithLetters(s *jobStore) {
	for _, count := range []int{24, 3} { // the table of letters is small beside the first, and large beside the second
		old := messagesOf(fmt.Sprint("lettered", count), count)
		s.answer(old...)
		m := deadletter.Message{Handler: old[1].Handler, ID: old[1].ID}
		origin := deadletter.Origin{Key: m.Key(), MessageID: m.ID, Handler: m.Handler, Delivery: "d", PayloadSum: [32]byte{2}}
		_, err := port.Of(s.db).Letters().KeepLetter(s.Context(), deadletter.Letter{Origin: origin})
		require.NoError(s, err)
		s.advance(2 * time.Hour)
		require.Equal(s, count, s.pruneAnswers())
		require.NotNil(s, s.answer(old[1])[0])
		gone, err := s.engine.ReadAnswer(s.Context(), old[2].Handler, old[2].ID)
		require.NoError(s, err)
		require.Nil(s, gone)
	}
}

func pruneManyJobs(s *jobStore) {
	var kinds, kept []string
	for _, name := range []string{"all plain", "one named"} {
		job := occurrence.Define[string](name, occurrence.JobOptions{})
		job.Handle(s.worker, func(context.Context, string, occurrence.Claimed) error { return nil })
		kinds = append(kinds, name)
		for n := range 18 {
			if s.record(job, "", occurrence.RecordOptions{}); n == 9 && name == "one named" {
				kept = append(kept, s.record(job, "", occurrence.RecordOptions{ID: rand.Text()}))
			}
		}
	}
	s.work()
	s.advance(2 * time.Hour)
	count, err := s.engine.PruneOccurrences(s.Context(), occurrence.PruneOccurrences{
		Scope: countersign.DefaultScope(), State: occurrence.Completed, Age: time.Hour, Limit: 17,
	})
	require.NoError(s, err)
	require.Equal(s, 17, count, "although further jobs have ended at the same time")
	require.ElementsMatch(s, kept, s.prune(kinds...))
}

// An interruptedDriver calls a function before its first transaction.
type interruptedDriver struct {
	driver.Driver
	before func()
}

func (d *interruptedDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	if before := d.before; before != nil {
		d.before = nil
		before()
	}
	return d.Driver.Transact(ctx, body)
}

func pruneBesideAnErasure(s *jobStore) {
	scope := countersign.DefaultScope()
	job := occurrence.Define[string]("erased", occurrence.JobOptions{})
	var ids []string
	for range 17 {
		ids = append(ids, s.record(job, "", occurrence.RecordOptions{}))
		_, err := s.db.CancelOccurrence(s.Context(), occurrence.CancelOccurrence{Scope: scope, ID: ids[len(ids)-1], Operator: "ann"})
		require.NoError(s, err)
	}
	s.advance(2 * time.Hour)
	pruner := engine.New(&interruptedDriver{Driver: engine.DriverOf(s.engine), before: func() {
		_, err := s.engine.EraseOccurrence(s.Context(), occurrence.EraseOccurrence{Scope: scope, ID: ids[5], Operator: "ann"})
		require.NoError(s, err)
	}}, engine.Options{})
	_, err := pruner.PruneOccurrences(s.Context(), occurrence.PruneOccurrences{Scope: scope, State: occurrence.Cancelled, Age: time.Hour})
	require.NoError(s, err)
	require.Equal(s, ids[5:6], s.prune(job.Trigger()), "an erased job keeps its rows")
}

// pruneJobsOnce goes through a pass until a step has pruned jobs, and returns that step.
func (s *jobStore) pruneJobsOnce(pruner retention.Store, policy retention.Policy) retention.Pruned {
	s.Helper()
	for {
		step, err := pruner.Prune(s.Context(), policy)
		require.NoError(s, err)
		if step.Jobs > 0 || step.Ends {
			return step
		}
	}
}

func (s *jobStore) idsOf(triggers ...string) (ids []string) {
	s.Helper()
	for _, trigger := range triggers {
		list := occurrence.ListOccurrences{Scope: countersign.DefaultScope(), Trigger: trigger}
		page, err := s.db.ListOccurrences(s.Context(), list)
		require.NoError(s, err)
		for _, job := range page.Occurrences {
			ids = append(ids, job.IdempotencyID)
		}
	}
	return ids
}

func pruneExpiredIDs(s *jobStore) {
	const named = 18
	plain := occurrence.Define[string]("expired", occurrence.JobOptions{})
	plain.Handle(s.worker, func(context.Context, string, occurrence.Claimed) error { return nil })
	mixed := occurrence.Define[string]("mixed", occurrence.JobOptions{})
	mixed.Handle(s.worker, func(ctx context.Context, p string, job occurrence.Claimed) (err error) {
		switch p {
		case "effect":
			key := receipt.Key{Namespace: jobstep.Namespace(job.Scope), Occurrence: job.ID, Effect: "mail"}
			_, err = s.db.RecordEffect(ctx, receipt.RecordEffect{Effect: receipt.Effect{Key: key}})
		case "given up":
			err = occurrence.Never(errors.New("no"))
		}
		return err
	})
	mixed.OnGiveUp(s.worker, func(context.Context, string, occurrence.Claimed, occurrence.Occurrence) error { return nil })
	for n := range named {
		s.record(plain, "", occurrence.RecordOptions{ID: fmt.Sprint("order-", n)})
	}
	s.record(mixed, "", occurrence.RecordOptions{})
	s.record(mixed, "", occurrence.RecordOptions{ID: "unique", UniqueKey: "key"})
	s.record(mixed, "", occurrence.RecordOptions{ID: "labelled", DataSubject: "ann"})
	s.record(mixed, "effect", occurrence.RecordOptions{ID: "effect"})
	s.record(mixed, "given up", occurrence.RecordOptions{ID: "quarantined"})
	s.work()
	s.advance(2 * time.Hour)
	young := rand.Text() // it looks like a generated id
	s.record(mixed, "", occurrence.RecordOptions{})
	s.record(mixed, "", occurrence.RecordOptions{ID: young})
	s.work()
	s.advance(2 * time.Hour)

	step := s.pruneJobsOnce(s.engine, retention.Policy{Jobs: time.Hour, JobIDs: 3 * time.Hour})
	require.Equal(s, named+7, step.Jobs, "all but the quarantined job, and also its compensation")
	require.Equal(s, named+2, step.JobIDs, "generated ids don't count")
	left := s.idsOf(plain.Trigger(), mixed.Trigger(), occurrence.GiveUpTrigger(mixed.Trigger()))
	require.ElementsMatch(s, []string{"effect", "quarantined", "quarantined", young}, left)
	s.verify()

	again, err := mixed.Record(s.Context(), s.db, "", &occurrence.RecordOptions{ID: "unique", UniqueKey: "key"})
	require.NoError(s, err)
	require.False(s, again.AlreadyRecorded)
	again, err = mixed.Record(s.Context(), s.db, "", &occurrence.RecordOptions{ID: young})
	require.NoError(s, err)
	require.True(s, again.AlreadyRecorded)
}

// A reusingDriver calls a function before the first transaction that follows a read of finished jobs.
type reusingDriver struct {
	interruptedDriver
	reuse func()
}

func (d *reusingDriver) Read(ctx context.Context, reads ...*driver.Read) error {
	err := d.Driver.Read(ctx, reads...)
	for _, r := range reads {
		if r.Table.Name == "occurrences" && r.Found.Len() > 1 && d.reuse != nil {
			d.before, d.reuse = d.reuse, nil
		}
	}
	return err
}

// Another process deletes the jobs that this one has found, and one of their ids is used again.
func pruneBesideAReusedID(s *jobStore) {
	job := occurrence.Define[string]("reused", occurrence.JobOptions{})
	job.Handle(s.worker, func(context.Context, string, occurrence.Claimed) error { return nil })
	for n := range 18 {
		s.record(job, "", occurrence.RecordOptions{ID: fmt.Sprint(n)})
	}
	s.work()
	s.advance(2 * time.Hour)
	d := &reusingDriver{interruptedDriver: interruptedDriver{Driver: engine.DriverOf(s.engine)}, reuse: func() {
		_, err := retention.PruneAll(s.Context(), s.engine, retention.Policy{Jobs: time.Minute, JobIDs: time.Minute}, nil)
		require.NoError(s, err)
		s.record(job, "", occurrence.RecordOptions{ID: "5"})
		s.work()
	}}
	step := s.pruneJobsOnce(engine.New(d, engine.Options{}), retention.Policy{Jobs: time.Hour, JobIDs: time.Hour})
	require.Zero(s, step.Jobs+step.JobIDs)
	require.Equal(s, []string{"5"}, s.idsOf(job.Trigger()))
	again, err := job.Record(s.Context(), s.db, "", &occurrence.RecordOptions{ID: "5"})
	require.NoError(s, err)
	require.True(s, again.AlreadyRecorded)
}
