package ops_test

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
)

// A failingJob is one job whose next attempt ends as a test says.
type failingJob struct {
	t       *testing.T
	db      *memory.Store
	worker  *occurrence.Worker
	place   occurrence.ReadOccurrence
	outcome error
}

func newFailingJob(t *testing.T, attempts int) *failingJob {
	j := &failingJob{t: t, db: memory.New()}
	scope := countersign.DefaultScope()
	j.place = occurrence.ReadOccurrence{Scope: scope, ID: occurrence.ID(scope, "mail", "7")}
	j.worker = occurrence.NewWorker(j.db, scope, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	mail := occurrence.Define[int]("mail", occurrence.JobOptions{Attempts: attempts})
	mail.Handle(j.worker, func(context.Context, int, occurrence.Claimed) error { return j.outcome })
	_, err := mail.Record(t.Context(), j.db, 1, &occurrence.RecordOptions{ID: "7"})
	require.NoError(t, err)
	return j
}

// attempt lets an hour pass, and runs the job once.
func (j *failingJob) attempt(outcome error) occurrence.Occurrence {
	j.outcome = outcome
	time.Sleep(time.Hour)
	_, err := j.worker.RunDue(j.t.Context())
	require.NoError(j.t, err)
	job, err := j.db.ReadOccurrence(j.t.Context(), j.place)
	require.NoError(j.t, err)
	return job
}

func (j *failingJob) subject() countersign.Subject {
	return countersign.NewSubject(countersign.JobSubject, j.place.ID)
}

// errorsOf returns the entries of a story that have an error.
func errorsOf(s ops.Story) (all []string) {
	for _, e := range s.Entries {
		if e.Error != "" {
			all = append(all, e.What+": "+e.Error)
		}
	}
	return all
}

func TestStoryHasTheErrorsOfRecentAttempts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := newFailingJob(t, 4)
		for _, text := range []string{"no route", "timeout", "timeout", "550"} {
			j.attempt(errors.New(text))
		}
		story := show(t, j.db, j.subject())
		assert.Equal(t, []string{"attempt_failed: no route", "attempt_failed: timeout", "quarantined: 550"}, errorsOf(story))
		assert.Equal(t, "2 times in a row, first at 2000-01-01T02:00:00Z", story.Entries[2].Detail)
		assert.Empty(t, story.Unknown)
	})
}

func TestStorySaysThatOldErrorsAreGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := newFailingJob(t, 25)
		for n := range 12 {
			j.attempt(fmt.Errorf("error %d", n))
		}
		story := show(t, j.db, j.subject())
		assert.Equal(t, "attempt_failed: error 2", errorsOf(story)[0])
		assert.Contains(t, strings.Join(story.Unknown, " "), "Only the recent errors")
	})
}

func TestStoryHasTheAttemptOfAWorkerThatHasDied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := newFailingJob(t, 4)
		claimed, err := j.db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: j.place.Scope, Worker: "dies"})
		require.NoError(t, err)
		require.Len(t, claimed, 1)
		j.attempt(errors.New("timeout"))
		assert.Equal(t, []string{
			"attempt_failed: lease ended: its worker has died, or could not reach the store", "due: timeout",
		}, errorsOf(show(t, j.db, j.subject())))
	})
}

func TestAJobFailsSinceTheFirstFailureInARow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := newFailingJob(t, 3)
		failure := errors.New("timeout")
		first := j.attempt(failure).FailingSince
		assert.WithinDuration(t, time.Now(), first, 0)
		assert.Equal(t, first, j.attempt(failure).FailingSince)
		assert.Zero(t, j.attempt(occurrence.NotYet(time.Minute, failure)).FailingSince)

		quarantined := j.attempt(failure)
		require.Equal(t, occurrence.Quarantined, quarantined.State)
		assert.WithinDuration(t, time.Now(), quarantined.FailingSince, 0)
		_, err := ops.Do(t.Context(), j.db, ops.Decision{Action: ops.Retry, Subject: j.subject(), Operator: "ann", Reason: "repaired"})
		require.NoError(t, err)
		again := j.attempt(failure)
		assert.WithinDuration(t, time.Now(), again.FailingSince, 0)
		assert.Zero(t, j.attempt(nil).FailingSince)
	})
}

func TestAJobThatHasEndedKeepsOnlyItsLastError(t *testing.T) {
	decide := func(action ops.Action) func(*failingJob) {
		return func(j *failingJob) {
			_, err := ops.Do(j.t.Context(), j.db, ops.Decision{Action: action, Subject: j.subject(), Operator: "ann", Reason: "asked for"})
			require.NoError(j.t, err)
		}
	}
	for name, c := range map[string]struct {
		end  func(*failingJob)
		want []string
	}{
		"completed": {func(j *failingJob) { j.attempt(nil) }, []string{"completed: 550"}},
		"cancelled": {decide(ops.Cancel), []string{"cancelled: 550"}},
		"erased":    {decide(ops.Erase), nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				j := newFailingJob(t, 4)
				j.attempt(errors.New("no route to ann@example.com"))
				j.attempt(errors.New("550"))
				require.True(t, isStored(t, j.db, "ann@example.com"))
				c.end(j)
				assert.False(t, isStored(t, j.db, "ann@example.com"))
				assert.Equal(t, c.want, errorsOf(show(t, j.db, j.subject())))
			})
		})
	}
}

// isStored reports whether the export of a store has a text, also in one of its values in base64.
func isStored(t *testing.T, db *memory.Store, text string) bool {
	inner, isEngine := port.Of(db).Engine().(engine.Store)
	require.True(t, isEngine)
	var all strings.Builder
	require.NoError(t, storeadmin.Export(t.Context(), inner, &all))
	export := all.String()
	for _, encoded := range base64Value.FindAllString(export, -1) {
		decoded, _ := base64.StdEncoding.DecodeString(encoded) // other words give nonsense
		export += string(decoded)
	}
	return strings.Contains(export, text)
}

var base64Value = regexp.MustCompile(`[A-Za-z0-9+/]{16,}=*`)

func TestAFlowFailsSinceTheFirstFailureOfItsStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		scope := countersign.DefaultScope()
		worker := occurrence.NewWorker(db, scope, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
		failures := map[string][]string{"reserve": {"no route", "timeout"}, "ship": {"closed"}}
		checkout := flow.Define[int, int]("checkout", flow.Options{})
		checkout.Handle(worker, func(f *flow.Run, _ int) (int, error) {
			for _, name := range []string{"reserve", "ship"} {
				_, err := flow.Step(f, name, func(context.Context, string) (int, error) {
					if len(failures[name]) == 0 {
						return 0, nil
					}
					err := errors.New(failures[name][0])
					failures[name] = failures[name][1:]
					return 0, err
				})
				if err != nil {
					return 0, err
				}
			}
			return 0, nil
		})
		_, err := checkout.Start(t.Context(), db, 1, &occurrence.RecordOptions{ID: "7"})
		require.NoError(t, err)
		run := func() ops.Item {
			time.Sleep(time.Hour)
			_, err := worker.RunDue(t.Context())
			require.NoError(t, err)
			items, err := ops.Find(t.Context(), db, "7")
			require.NoError(t, err)
			return items[0]
		}
		failingFor := func(item ops.Item) time.Duration {
			_, names, err := item.Subject.Parse()
			require.NoError(t, err)
			job, err := db.ReadOccurrence(t.Context(), occurrence.ReadOccurrence{Scope: scope, ID: names[0]})
			require.NoError(t, err)
			return time.Since(job.FailingSince)
		}
		assert.Zero(t, failingFor(run()))
		assert.Equal(t, time.Hour, failingFor(run()))
		atSecondStep := run()
		assert.Zero(t, failingFor(atSecondStep))
		assert.Contains(t, errorsOf(show(t, db, atSecondStep.Subject)), `attempt_failed: step "reserve" has failed: no route`)

		require.Equal(t, "completed", run().State)
		assert.False(t, isStored(t, db, "no route"))
	})
}
