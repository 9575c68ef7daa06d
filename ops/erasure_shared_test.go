package ops_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var adasHotel = countersign.Namespace{EventStore: "default", Name: "alp"}

// An askerOutcome counts what an erasure waits for, and what it leaves alone.
type askerOutcome struct{ remains, leftAlone int }

// forEachAsker runs a test with the erasure of Ada, and with that of her hotel. ctx has both.
func forEachAsker(t *testing.T, test func(s *subjectShop, ctx context.Context, erase func() askerOutcome)) {
	outcomeOf := func(t *testing.T, isComplete bool, remains, leftAlone []ops.ErasureRecord) askerOutcome {
		assert.Equal(t, len(remains) == 0, isComplete)
		return askerOutcome{len(remains), len(leftAlone)}
	}
	t.Run("person", func(t *testing.T) {
		s := newSubjectShop(t)
		test(s, countersign.WithTenant(s.ofAda, adasHotel), func() askerOutcome {
			o := s.erase(t.Context(), "ada")
			return outcomeOf(t, o.IsComplete, o.Remains, o.LeftAlone)
		})
	})
	t.Run("tenant", func(t *testing.T) {
		s := newSubjectShop(t)
		test(s, countersign.WithTenant(s.ofAda, adasHotel), func() askerOutcome {
			o, err := ops.EraseTenant(t.Context(), s.db, ops.Decision{Operator: "ann", Reason: "left"}, adasHotel, nil)
			require.NoError(t, err)
			return outcomeOf(t, o.IsComplete, o.Remains, o.LeftAlone)
		})
	})
}

// payloads returns those that the jobs of the shop still have.
func (s *subjectShop) payloads() (all []string) {
	page, err := s.db.ListOccurrences(s.Context(), occurrence.ListOccurrences{Scope: countersign.DefaultScope(), Trigger: subjectJob.Trigger()})
	require.NoError(s, err)
	for _, listed := range page.Occurrences {
		job, err := s.db.ReadOccurrence(s.Context(), occurrence.ReadOccurrence{Scope: listed.Scope, ID: listed.ID})
		require.NoError(s, err)
		if len(job.Payload) > 0 {
			all = append(all, string(job.Payload))
		}
	}
	return all
}

func TestErasureWaitsAWeekAtMostForASharedJob(t *testing.T) {
	forEachAsker(t, func(s *subjectShop, ctx context.Context, erase func() askerOutcome) {
		s.then = func(_ context.Context, payload string) error {
			if payload == "broken" {
				return occurrence.Never(errors.New("the index is gone"))
			}
			return nil
		}
		room := s.defineOrder("room", flow.Options{}, func(*flow.Run) error { return nil })
		_, err := room.Start(ctx, s.db, 1, &occurrence.RecordOptions{UniqueKey: "room"})
		require.NoError(s, err)
		s.record(ctx, "soon", occurrence.RecordOptions{UniqueKey: "1", Delay: time.Hour})
		s.record(ctx, "broken", occurrence.RecordOptions{UniqueKey: "2"})
		s.record(ctx, "yearly", occurrence.RecordOptions{UniqueKey: "3", Delay: 300 * 24 * time.Hour})

		assert.Equal(s, askerOutcome{remains: 2, leftAlone: 2}, erase())
		assert.ElementsMatch(s, []string{"soon", "broken"}, s.workAfter(6*24*time.Hour))
		assert.Equal(s, askerOutcome{remains: 1, leftAlone: 2}, erase())
		s.Advance(2 * 24 * time.Hour)
		assert.Equal(s, askerOutcome{leftAlone: 3}, erase())
		assert.ElementsMatch(s, []string{`"broken"`, `"yearly"`}, s.payloads())
		assert.Equal(s, []string{"yearly"}, s.workAfter(300*24*time.Hour))
	})
}

func TestAskerOfASharedJobIsWhosePayloadItHolds(t *testing.T) {
	forEachAsker(t, func(s *subjectShop, ctx context.Context, erase func() askerOutcome) {
		ofBea := countersign.WithDataSubject(s.Context(), "bea")
		replacing := func(key string) occurrence.RecordOptions {
			return occurrence.RecordOptions{UniqueKey: key, Replace: true}
		}
		s.record(ofBea, "bea's first", replacing("1"))
		s.record(ctx, "duplicate", occurrence.RecordOptions{UniqueKey: "1"})
		s.record(ctx, "replaced", replacing("2"))
		s.record(ofBea, "bea's last", replacing("2"))

		assert.Zero(s, erase())
		assert.ElementsMatch(s, []string{`"bea's first"`, `"bea's last"`}, s.payloads())
		s.record(ctx, "replacement", replacing("1"))
		assert.Equal(s, askerOutcome{remains: 1}, erase())
	})
}

func TestSharedJobDoesNotPassOnItsAsker(t *testing.T) {
	forEachAsker(t, func(s *subjectShop, ctx context.Context, erase func() askerOutcome) {
		stored := datasubject.Of(ctx).AsAsker()
		s.then = func(ctx context.Context, _ string) error {
			assert.Zero(s, datasubject.Of(ctx))
			s.record(datasubject.With(ctx, stored), "from an older worker", occurrence.RecordOptions{Delay: time.Hour})
			return nil
		}
		s.record(ctx, "sweep", occurrence.RecordOptions{UniqueKey: "all"})
		require.Len(s, s.workAfter(0), 1)

		assert.Zero(s, erase().remains)
		assert.Equal(s, []string{`"from an older worker"`}, s.payloads())
	})
}

func TestErasureWaitsForARowThatAsksForASharedJob(t *testing.T) {
	forEachAsker(t, func(s *subjectShop, ctx context.Context, erase func() askerOutcome) {
		label := datasubject.Of(ctx).ForJob("1", "").Text()
		incident.InsertRows(s.T, s.db.Store, 0,
			incident.Row{"unique_key": "1", "data_subject": label},
			incident.Row{"unique_key": "2", "data_subject": label, "due_at": s.Now().AddDate(0, 1, 0).UnixMicro()})
		assert.Equal(s, askerOutcome{remains: 1, leftAlone: 1}, erase())
		incident.TakeRows(s.T, s.db.Store)
		assert.Equal(s, askerOutcome{remains: 1, leftAlone: 1}, erase())
	})
}

func TestJobOfAProjectionHasItsOwnersAsker(t *testing.T) {
	forEachAsker(t, func(s *subjectShop, ctx context.Context, erase func() askerOutcome) {
		bookings := durable.NewHost(s.db, durable.Machine[int, string, string]{
			Version: 1, PerTenant: true,
			DataSubject: func(_, guest string) string { return guest },
			Apply:       func(n int, _ string) int { return n + 1 },
			Decide: func(_ int, guest string) (durable.Decision[string], error) {
				return durable.Decision[string]{Events: []string{guest}}, nil
			},
		}, &durable.HostOptions{Create: true})
		_, err := bookings.Handle(ctx, durable.Grant{Owner: "booking-1"}, durable.Inbox{ID: "1", PublishedNow: true}, "ada")
		require.NoError(s, err)
		enqueue := func(ctx context.Context, tx *memory.Tx, _ string, _ []durable.Record) error {
			_, asked := subjectJob.Record(ctx, tx, "mail", nil)
			forAll := countersign.WithDataSubject(countersign.WithTenant(ctx, countersign.Namespace{}), "")
			_, shared := subjectJob.Record(forAll, tx, "totals", nil)
			return errors.Join(asked, shared)
		}
		require.NoError(s, projection.NewTx(s.db, "mails", enqueue, projection.Options{}).CatchUp(s.Context()))

		assert.Positive(s, erase().remains)
		assert.Len(s, s.workAfter(0), 2)
		assert.Zero(s, erase())
		assert.Equal(s, []string{`"totals"`}, s.payloads())

		// A projection that has read the records before the erasure would store a job that is nobody's.
		_, err = subjectJob.Record(datasubject.ForOwner(s.Context(), "booking-1"), s.db, "late mail", nil)
		assert.ErrorIs(s, err, countersign.ErrRetryable)
	})
}

func TestJobWithAUniqueKeyCanEraseItsAsker(t *testing.T) {
	s := newSubjectShop(t)
	s.then = func(ctx context.Context, _ string) error {
		outcome := s.erase(ctx, "ada")
		assert.True(t, outcome.IsComplete)
		assert.NotEmpty(t, outcome.Caller)
		return nil
	}
	s.record(s.ofAda, "delete the account", occurrence.RecordOptions{UniqueKey: "7"})
	assert.Len(t, s.workAfter(0), 1)
}

func TestTwoSharedJobsThatEraseTheirAskerDoNotWaitForEachOther(t *testing.T) {
	signed := ops.Decision{Operator: "ann", Reason: "left"}
	for name, erase := range map[string]func(ctx context.Context, db *memory.Store) (bool, error){
		"person": func(ctx context.Context, db *memory.Store) (bool, error) {
			outcome, err := ops.EraseDataSubject(ctx, db, signed, "ada", nil)
			return outcome.IsComplete, err
		},
		"tenant": func(ctx context.Context, db *memory.Store) (bool, error) {
			outcome, err := ops.EraseTenant(ctx, db, signed, adasHotel, nil)
			return outcome.IsComplete, err
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSubjectShop(t)
			s.then = func(ctx context.Context, payload string) error {
				isComplete, err := erase(ctx, s.db)
				assert.True(t, isComplete, payload)
				return err
			}
			ctx := countersign.WithTenant(s.ofAda, adasHotel)
			s.record(ctx, "first click", occurrence.RecordOptions{UniqueKey: "1"})
			s.record(ctx, "second click", occurrence.RecordOptions{UniqueKey: "2", Delay: time.Minute})

			assert.Equal(t, []string{"first click"}, s.workAfter(0))
			assert.Equal(t, []string{"second click"}, s.workAfter(time.Minute))
			assert.Equal(t, []string{`"second click"`}, s.payloads())
		})
	}
}
