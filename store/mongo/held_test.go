package mongo_test

import (
	"bytes"
	"context"
	"errors"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/event"
	driver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// warmUp records the jobs "0", "1" and so on. The store defers the next ones.
func warmUp(t *testing.T, s *mongo.Store) {
	t.Helper()
	for i := range warmUps {
		require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *mongo.Tx) error {
			return tx.Record(ctx, "ship", strconv.Itoa(i), 1)
		}))
	}
}

func rowsOf(s *mongo.Store) *driver.Collection {
	return s.Database().Collection(mongo.DefaultPrefix + "rows")
}

// inTable is the filter for the rows of a table.
func inTable(table string) bson.M {
	return bson.M{"_id": bson.M{"$gte": table + "\x00", "$lt": table + "\x01"}}
}

func waitingJobs(t *testing.T, s *mongo.Store) []occurrence.Occurrence {
	t.Helper()
	page, err := s.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: countersign.DefaultScope(), State: occurrence.Waiting})
	require.NoError(t, err)
	return page.Occurrences
}

// requireStrings registers a revision that refuses the payloads of these tests. s does not learn of it.
func requireStrings(t *testing.T, s *mongo.Store) {
	t.Helper()
	other, err := mongo.New(t.Context(), s.Client(), &mongo.Options{Database: s.Database().Name(), BusyTimeout: patience})
	require.NoError(t, err)
	defer other.Close()
	strict := trigger.Trigger{ID: "ship", Schema: []byte(`{"type":"string"}`)}
	_, err = other.RegisterTriggers(t.Context(), trigger.RegisterTriggers{EventStore: countersign.DefaultScope().EventStore, Triggers: []trigger.Trigger{strict}})
	require.NoError(t, err)
}

// Whatever has changed since a trigger was cached, the committed run of the handler has got the verdict that a read would have given.
func TestDeferredRecordGetsTheVerdictOfARead(t *testing.T) {
	t.Parallel()
	deleting := func(tables ...string) func(*testing.T, *mongo.Store) {
		return func(t *testing.T, s *mongo.Store) {
			for _, table := range tables {
				require.NoError(t, errorOf(rowsOf(s).DeleteMany(t.Context(), inTable(table))))
			}
		}
	}
	replaceSchema := func(t *testing.T, s *mongo.Store) {
		strict := bson.M{"$set": bson.M{"schema": []byte(`{"type":"string"}`)}}
		require.NoError(t, errorOf(rowsOf(s).UpdateOne(t.Context(), inTable("triggers"), strict)))
	}
	for name, tt := range map[string]struct {
		change     func(*testing.T, *mongo.Store)
		id         string
		payloads   []int
		isRefused  bool
		runs, jobs int
	}{
		"new job":                         {id: "new", payloads: []int{1}, runs: 1, jobs: warmUps + 1},
		"duplicate":                       {id: "1", payloads: []int{1}, runs: 1, jobs: warmUps},
		"twice in a handler":              {id: "new", payloads: []int{1, 1}, runs: 1, jobs: warmUps + 1},
		"another payload":                 {id: "1", payloads: []int{2}, isRefused: true, runs: 1, jobs: warmUps},
		"two payloads in a handler":       {id: "new", payloads: []int{1, 2}, isRefused: true, runs: 1, jobs: warmUps + 1},
		"a new revision":                  {change: requireStrings, id: "new", payloads: []int{1}, isRefused: true, runs: 2, jobs: warmUps},
		"a new revision, and a duplicate": {change: requireStrings, id: "1", payloads: []int{1}, runs: 1, jobs: warmUps},
		"the revision has another schema": {change: replaceSchema, id: "new", payloads: []int{1}, isRefused: true, runs: 2, jobs: warmUps},
		"the trigger is gone":             {change: deleting("triggers"), id: "new", payloads: []int{1}, runs: 2, jobs: warmUps + 1},
		"the queue is gone":               {change: deleting("queues"), id: "new", payloads: []int{1}, runs: 2, jobs: 1},
		"the queue has lost the trigger":  {change: deleting("queue_triggers"), id: "new", payloads: []int{1}, runs: 2, jobs: warmUps + 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := made(t, nil, nil)
			warmUp(t, s)
			if tt.change != nil {
				tt.change(t, s)
			}
			runs := 0
			isRefused, err := once.Do(t.Context(), s, once.Message{Handler: "h", ID: "1"}, func(ctx context.Context, tx *mongo.Tx) (isRefused bool, _ error) {
				runs++
				for _, payload := range tt.payloads {
					isRefused = errors.Is(tx.Record(ctx, "ship", tt.id, payload), countersign.ErrRefused) || isRefused
				}
				return isRefused, nil
			})
			require.NoError(t, err)
			assert.Equal(t, tt.isRefused, isRefused)
			assert.Equal(t, tt.runs, runs)
			assert.Len(t, waitingJobs(t, s), tt.jobs)
		})
		// The caller of a typed job learns whether it is new, so its record is checked at once.
		t.Run(name+", tried", func(t *testing.T) {
			t.Parallel()
			s := made(t, nil, nil)
			warmUp(t, s)
			if tt.change != nil {
				tt.change(t, s)
			}
			ship := occurrence.Define[int]("ship", occurrence.JobOptions{})
			var runs int
			var last occurrence.Recorded
			var refusal error
			require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *mongo.Tx) error {
				runs++
				for _, payload := range tt.payloads {
					last, refusal = ship.Record(ctx, tx, payload, &occurrence.RecordOptions{ID: tt.id})
				}
				return nil
			}))
			if tt.isRefused {
				assert.ErrorIs(t, refusal, countersign.ErrRefused)
			} else {
				assert.NoError(t, refusal)
				assert.Equal(t, tt.id != "new" || len(tt.payloads) > 1, last.AlreadyRecorded)
			}
			assert.Equal(t, 1, runs)
			assert.Len(t, waitingJobs(t, s), tt.jobs)
		})
	}
}

// Otherwise a slow handler would fail on the same outdated trigger at each delivery.
func TestWrongAssumptionIsCorrectedAfterTheBusyTimeout(t *testing.T) {
	t.Parallel()
	patient := made(t, nil, nil)
	warmUp(t, patient)
	s, err := mongo.New(t.Context(), patient.Client(), &mongo.Options{Database: patient.Database().Name(), BusyTimeout: time.Nanosecond})
	require.NoError(t, err)
	defer s.Close()
	warmUp(t, s)
	requireStrings(t, s)
	runs := 0
	err = s.InTx(t.Context(), func(ctx context.Context, tx *mongo.Tx) error {
		runs++
		return tx.Record(ctx, "ship", "new", 1)
	})
	assert.ErrorIs(t, err, countersign.ErrRefused)
	assert.Equal(t, 2, runs)
}

// Claims write the row of a trigger in its queue all the time.
func TestProbesConflictWithNobody(t *testing.T) {
	t.Parallel()
	s := made(t, nil, nil)
	warmUp(t, s)
	writeAll := func(ctx context.Context) {
		for _, table := range []string{"queues", "queue_triggers", "triggers"} {
			require.NoError(t, errorOf(rowsOf(s).UpdateOne(ctx, inTable(table), bson.M{"$inc": bson.M{"turn": int64(1)}})))
		}
	}
	other, session := session(t, s)
	runs := 0
	_, err := once.Do(t.Context(), s, once.Message{Handler: "h", ID: "1"}, func(ctx context.Context, tx *mongo.Tx) (bool, error) {
		runs++
		require.Equal(t, 1, runs)
		writeAll(t.Context()) // committed after the handler's snapshot
		require.NoError(t, session.StartTransaction())
		writeAll(other) // still locked at the handler's commit
		return true, tx.Record(ctx, "ship", "new", 1)
	})
	require.NoError(t, err)
	assert.NoError(t, session.CommitTransaction(other))
}

func TestLocksAreNotHeldBack(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	s := made(t, nil, nil, "a")
	other := impatient(t, s)
	_, err := once.Do(t.Context(), s, once.Message{Handler: "h", ID: "1"}, func(ctx context.Context, tx *mongo.Tx) (bool, error) {
		_, err := answerOnce(t.Context(), other, "1", "second")
		assert.ErrorAs(t, err, new(*store.BusyError), "the message")
		require.NoError(t, errorOf(tx.CommitOwner(ctx, commitTo("a", 0))))
		_, err = other.CommitOwner(t.Context(), commitTo("a", 0))
		assert.ErrorAs(t, err, new(*store.BusyError), "the owner")
		return true, nil
	})
	assert.NoError(t, err)
}

func TestHeldWritesCommitAsTheyWereGiven(t *testing.T) {
	t.Parallel()
	s := made(t, nil, nil)
	for name, then := range map[string]func(context.Context, *mongo.Tx){
		"the body returns":         func(context.Context, *mongo.Tx) {},
		"Committed comes too soon": func(_ context.Context, tx *mongo.Tx) { tx.Committed() },
		"a request reads them": func(ctx context.Context, tx *mongo.Tx) {
			found, err := tx.ReadAnswer(ctx, "h", "a request reads them")
			assert.NoError(t, err)
			assert.NotNil(t, found)
		},
		"a request is refused": func(ctx context.Context, tx *mongo.Tx) {
			assert.ErrorIs(t, errorOf(tx.CommitOwner(ctx, commitTo("nobody", 0))), countersign.ErrRefused)
		},
	} {
		require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *mongo.Tx) error {
			answer := []byte("1")
			require.NoError(t, tx.RecordAnswer(ctx, once.Record{Key: once.Key{Handler: "h", ID: name}, Answer: answer}))
			answer[0] = '2'
			then(ctx, tx)
			return nil
		}), name)
		found, err := s.ReadAnswer(t.Context(), "h", name)
		require.NoError(t, err)
		require.NotNil(t, found, name)
		assert.Equal(t, "1", string(found.Answer), name)
	}
}

// recordResults is telemetry that keeps the results of recording jobs.
type recordResults struct{ all []countersign.Result }

func (r *recordResults) Begin(ctx context.Context, op countersign.Operation) (context.Context, func(countersign.Result)) {
	return ctx, func(result countersign.Result) {
		if op.Name == countersign.RecordJobs {
			r.all = append(r.all, result)
		}
	}
}

func (*recordResults) Trace(context.Context) string { return "" }

func TestTelemetryLearnsOfDeferredDuplicates(t *testing.T) {
	t.Parallel()
	var results recordResults
	s := made(t, &mongo.Options{Telemetry: &results}, nil)
	warmUp(t, s)
	results.all = nil
	require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *mongo.Tx) error {
		return errors.Join(tx.Record(ctx, "ship", "new", 1), tx.Record(ctx, "ship", "1", 1))
	}))
	assert.Equal(t, []countersign.Result{{}, {Duplicate: true}}, results.all)
}

// The notice of a job follows the commit, as that of a transaction of the store's own does.
func TestInTxTellsOtherProcessesOfItsJobs(t *testing.T) {
	t.Parallel()
	var notices atomic.Int64
	s := made(t, nil, func(o *options.ClientOptions) {
		o.SetMonitor(&event.CommandMonitor{Started: func(_ context.Context, e *event.CommandStartedEvent) {
			if bytes.Contains(e.Command, []byte("notices\x00queue")) {
				notices.Add(1)
			}
		}})
	})
	require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *mongo.Tx) error {
		err := tx.Record(ctx, "ship", "1", 1)
		assert.Zero(t, notices.Load())
		return err
	}))
	require.NoError(t, s.Close()) // waits for the notice
	assert.Positive(t, notices.Load())
}

// A handler that fails or refuses sends nothing to commit. What it was told about its job must be checked all the same.
func TestRefusalDoesNotRestOnAWrongAssumption(t *testing.T) {
	t.Parallel()
	for name, isInside := range map[string]bool{"direct": false, "inside In": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := made(t, withoutNotices, nil)
			warmUp(t, s)
			requireStrings(t, s)
			runs := 0
			handle := func(ctx context.Context, tx *mongo.Tx) (int, error) {
				runs++
				if tx.Record(ctx, "ship", "new", 1) == nil {
					return 0, once.Refuse(errors.New("the job was recorded"))
				}
				return 0, nil
			}
			_, err := once.Do(t.Context(), s, once.Message{Handler: "h", ID: "1"}, func(ctx context.Context, tx *mongo.Tx) (int, error) {
				if !isInside {
					return handle(ctx, tx)
				}
				inner := once.Message{Handler: "inner", ID: "1"}
				return 0, errorOf(once.In(ctx, tx, inner, func(ctx context.Context) (int, error) { return handle(ctx, tx) }))
			})
			require.NoError(t, err)
			assert.Equal(t, 2, runs)
		})
	}
}
