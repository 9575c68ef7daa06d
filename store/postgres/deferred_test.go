package postgres_test

import (
	"bytes"
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func requireStrings(t *testing.T, other *postgres.Store) {
	t.Helper()
	ship := trigger.Trigger{ID: "ship", Schema: []byte(`{"type":"string"}`)}
	_, err := other.RegisterTriggers(t.Context(), trigger.RegisterTriggers{Triggers: []trigger.Trigger{ship}})
	require.NoError(t, err)
}

func deleteQueue(t *testing.T, other *postgres.Store) {
	t.Helper()
	_, err := other.Pool().Exec(t.Context(), "TRUNCATE countersign.queues, countersign.queue_triggers, countersign.occurrences, countersign.occurrence_ids")
	require.NoError(t, err)
}

// tx.Record reads nothing once it knows its trigger. Whatever has changed since, the committed run of the handler has got
// the verdict that a read would have given.
func TestDeferredRecordGetsTheVerdictOfARead(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	scope := countersign.DefaultScope()
	for name, tt := range map[string]struct {
		change     func(*testing.T, *postgres.Store)
		id         string
		payloads   []int
		isRefused  bool
		runs, jobs int
	}{
		"new job":                    {id: "new", payloads: []int{1}, runs: 1, jobs: countedCalls + 1},
		"duplicate":                  {id: "1", payloads: []int{1}, runs: 1, jobs: countedCalls},
		"twice in a handler":         {id: "new", payloads: []int{1, 1}, runs: 1, jobs: countedCalls + 1},
		"another payload":            {id: "1", payloads: []int{2}, isRefused: true, runs: 2, jobs: countedCalls},
		"two payloads in a handler":  {id: "new", payloads: []int{1, 2}, isRefused: true, runs: 1, jobs: countedCalls + 1},
		"the schema has changed":     {change: requireStrings, id: "new", payloads: []int{1}, isRefused: true, runs: 2, jobs: countedCalls},
		"the queue has been deleted": {change: deleteQueue, id: "new", payloads: []int{1}, runs: 2, jobs: 1},
	} {
		for _, writesLast := range []bool{false, true} {
			t.Run(name+", writes last: "+strconv.FormatBool(writesLast), func(t *testing.T) {
				dsn := suiteDatabase(t, serverDSN(t))
				s := openCounted(t, dsn, "")
				require.Equal(t, 3, s.roundTripsOfMessage(t))
				if tt.change != nil {
					tt.change(t, openApplication(t, dsn, postgres.Options{BusyTimeout: patience}).Store)
				}
				runs := 0
				isRefused, err := once.Do(t.Context(), s.Store, sale("last"), func(ctx context.Context, tx *postgres.Tx) (isRefused bool, err error) {
					runs++
					for _, payload := range tt.payloads {
						isRefused = countersign.KindOf(tx.Record(ctx, "ship", tt.id, payload)) != nil
					}
					if writesLast {
						_, err = tx.PGX.Exec(ctx, insertSale)
					}
					return isRefused, err
				})
				require.NoError(t, err)
				assert.Equal(t, tt.isRefused, isRefused)
				assert.Equal(t, tt.runs, runs)
				page, err := s.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: scope, State: occurrence.Waiting})
				require.NoError(t, err)
				require.Len(t, page.Occurrences, tt.jobs)
				if tt.jobs > countedCalls {
					assert.Equal(t, "new", page.Occurrences[countedCalls].IdempotencyID, "jobs keep their order")
				}
			})
		}
	}
}

// shipping is the kind that [openDeferring] has recorded by its name.
var shipping = occurrence.Define[int]("ship", occurrence.JobOptions{})

// shipTyped records a job with an id in a handler, which goes on after a refusal.
func shipTyped(ctx context.Context, s *postgres.Store, id string, payload int) (job occurrence.Recorded, runs int, err error) {
	err = s.InTx(ctx, func(ctx context.Context, tx *postgres.Tx) error {
		runs++
		var refusal error
		job, refusal = shipping.Record(ctx, tx, payload, &occurrence.RecordOptions{ID: id})
		job.Err = refusal
		_, err := tx.PGX.Exec(ctx, insertSale)
		return err
	})
	return job, runs, err
}

// Job.Record with an id reads nothing either, but its handler gets the right verdict in the first run.
func TestTriedRecordGetsItsVerdictAtOnce(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	for name, tt := range map[string]struct {
		change                 func(*testing.T, *postgres.Store)
		id                     string
		payload, jobs          int
		isDuplicate, isRefused bool
	}{
		"new job":                    {id: "new", jobs: countedCalls + 1},
		"duplicate":                  {id: "1", payload: 1, isDuplicate: true, jobs: countedCalls},
		"another payload":            {id: "1", payload: 2, isRefused: true, jobs: countedCalls},
		"the schema has changed":     {change: requireStrings, id: "new", isRefused: true, jobs: countedCalls},
		"the queue has been deleted": {change: deleteQueue, id: "1", jobs: 1},
	} {
		t.Run(name, func(t *testing.T) {
			dsn := suiteDatabase(t, serverDSN(t))
			s := openDeferring(t, dsn)
			_, _, err := shipTyped(t.Context(), s.Store, "0", 0) // the kind registers itself
			require.NoError(t, err)
			if tt.change != nil {
				tt.change(t, openApplication(t, dsn, postgres.Options{BusyTimeout: patience}).Store)
			}
			job, runs, err := shipTyped(t.Context(), s.Store, tt.id, tt.payload)
			require.NoError(t, err)
			assert.Equal(t, 1, runs)
			assert.Equal(t, tt.isDuplicate, job.AlreadyRecorded)
			assert.Equal(t, tt.isRefused, job.Err != nil)
			page, err := s.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: countersign.DefaultScope(), State: occurrence.Waiting})
			require.NoError(t, err)
			assert.Len(t, page.Occurrences, tt.jobs)
		})
	}
}

func TestHandlersThatRaceForAnIDRunOnce(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	const ids, rivals = 20, 3
	s := openDeferring(t, suiteDatabase(t, serverDSN(t)))
	before := s.sales(t)
	var winners atomic.Int64
	for n := range ids {
		var race sync.WaitGroup
		for range rivals {
			race.Go(func() {
				job, runs, err := shipTyped(t.Context(), s.Store, "race"+strconv.Itoa(n), n)
				assert.NoError(t, errors.Join(err, job.Err))
				assert.Equal(t, 1, runs)
				if !job.AlreadyRecorded {
					winners.Add(1)
				}
			})
		}
		race.Wait()
	}
	assert.EqualValues(t, ids, winners.Load())
	assert.Equal(t, before+ids*rivals, s.sales(t))
}

func TestTriedRecordNotifiesWorkersOnlyOfANewJob(t *testing.T) {
	parallel(t)
	var hasNotified atomic.Bool
	w := &wire{before: func(sent []byte) bool {
		if bytes.Contains(sent, []byte("pg_notify")) {
			hasNotified.Store(true)
		}
		return false
	}}
	s := wired(t, w, "exec", nil)
	silent, err := postgres.New(t.Context(), s.Pool(), &postgres.Options{PollOnly: true})
	require.NoError(t, err)
	defer silent.Close()
	ship := func(s *postgres.Store, id string) {
		require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
			return errorOf(shipping.Record(ctx, tx, 0, &occurrence.RecordOptions{ID: id}))
		}))
	}
	ship(silent, "old")

	for range 3 { // the first call only fills the cache
		ship(s, "old")
	}
	assert.Never(t, hasNotified.Load, 200*time.Millisecond, 10*time.Millisecond)
	ship(s, "new")
	assert.Eventually(t, hasNotified.Load, patience, time.Millisecond)
}

func TestTriedRecordKeepsItsDataSubject(t *testing.T) {
	parallel(t)
	s := openDeferring(t, suiteDatabase(t, serverDSN(t)))
	job, runs, err := shipTyped(countersign.WithDataSubject(t.Context(), "ada"), s.Store, "new", 0)
	require.NoError(t, errors.Join(err, job.Err))
	assert.Equal(t, 1, runs)
	_, err = ops.EraseDataSubject(t.Context(), s.Store, ops.Decision{Operator: "ann", Reason: "request"}, "ada", nil)
	require.NoError(t, err)
	erased, err := shipping.Ref("new").Read(t.Context(), s.Store)
	require.NoError(t, err)
	assert.False(t, erased.HasPayload)
}
