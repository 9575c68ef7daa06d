package differential

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type newJobRow = backendtest.NewJobRow

// A takerStore has a worker that takes new jobs. Its rows come through the driver, as those of an import do.
type takerStore struct {
	*jobStore
	table backendtest.NewJobs
	log   *strings.Builder
}

func TestNewJobsAreTakenOnEachBackend(t *testing.T) {
	var tests []func(*jobStore)
	for _, test := range []func(takerStore){
		takeByPriorityAndKeys, takeAFlow, takeDespiteFaults, takeBesideOthers, takeLargeRows, takePastBadRows, takeUnderNewSchemas, takeAndPrune, takeBehindWrappers,
	} {
		tests = append(tests, func(s *jobStore) {
			log := &strings.Builder{}
			options := occurrence.WorkerOptions{TakeNewJobs: true, Logger: slog.New(slog.NewTextHandler(log, nil))}
			s.worker = occurrence.NewWorker(s.db, countersign.DefaultScope(), options)
			test(takerStore{s, backendtest.NewJobs{Store: s.db}, log})
		})
	}
	onEachBackend(t, tests...)
}

func (s takerStore) insertRows(kind string, rows ...newJobRow) {
	s.Helper()
	for i, row := range rows {
		row["number"] = int64(i + 1)
		if row["kind"] == nil {
			row["kind"] = kind
		}
	}
	require.NoError(s, engine.DriverOf(s.engine).Transact(s.Context(), func(ctx context.Context, tx driver.Tx) error {
		return tx.Write(ctx, backendtest.InsertNewJobs(time.Now(), rows...))
	}))
}

func (s takerStore) takeOnce() (runner.Taken, error) {
	return port.Of(s.db).(runner.NewJobs).TakeNewJobs(s.Context())
}

func (s takerStore) register(kind, schema string) {
	s.Helper()
	_, err := s.db.RegisterTriggers(s.Context(), trigger.RegisterTriggers{Triggers: []trigger.Trigger{{ID: kind, Schema: []byte(schema)}}})
	require.NoError(s, err)
}

func takeByPriorityAndKeys(s takerStore) {
	var handled []string
	s.worker.Handle("keys", func(_ context.Context, job occurrence.Claimed) error {
		handled = append(handled, job.IdempotencyID)
		return nil
	})
	s.insertRows("keys",
		newJobRow{"id": "holder", "unique_key": "u"}, newJobRow{"id": "same key", "unique_key": "u"}, newJobRow{"id": "holder"},
		newJobRow{"id": "urgent", "priority": int64(1)}, newJobRow{"id": "elsewhere", "tenant": "eu"},
	)
	s.work()
	assert.Equal(s, []string{"urgent", "holder"}, handled)
	assert.Empty(s, s.log.String())
}

func takeAFlow(s takerStore) {
	double := flow.Define[int, int]("double", flow.Options{})
	double.Handle(s.worker, func(f *flow.Run, n int) (int, error) {
		return flow.Step(f, "add", func(context.Context, string) (int, error) { return n + n, nil })
	})
	s.insertRows("countersign.flow:double", newJobRow{"id": "first", "payload": "21"})
	s.work()
	ref, err := double.Start(s.Context(), s.db, 21, &occurrence.RecordOptions{ID: "first"})
	require.NoError(s, err)
	result, hasEnded, err := ref.Result(s.Context(), s.db)
	require.NoError(s, err)
	assert.True(s, hasEnded)
	assert.Equal(s, 42, result)
}

// The rows have no ids, so only the deletion in the same commit keeps them from becoming two jobs.
func takeDespiteFaults(s takerStore) {
	s.register("faults", "true")
	s.insertRows("faults", newJobRow{}, newJobRow{})
	s.fail(countersigntest.Unavailable, countersigntest.LostReply)
	for _, want := range []error{countersign.ErrRetryable, countersign.ErrUnknownOutcome} {
		_, err := s.takeOnce()
		require.ErrorIs(s, err, want)
	}
	assert.Len(s, s.table.TakeIDs(s.T, "faults"), 2)
}

func takeBesideOthers(s takerStore) {
	rows := make([]newJobRow, 520) // more than one transaction takes
	for i := range rows {
		rows[i] = newJobRow{"order_key": "one", "payload": fmt.Sprint(i)}
	}
	s.insertRows("many", rows...)
	var takers sync.WaitGroup
	for range 3 {
		takers.Go(func() {
			for hasMore := true; hasMore; {
				taken, err := s.takeOnce()
				if err != nil {
					assert.ErrorIs(s, err, countersign.ErrRetryable)
				}
				hasMore = taken.HasMore
			}
		})
	}
	takers.Wait()
	require.Empty(s, s.table.Take(s.T))
	jobs := s.table.Jobs(s.T, "many")
	require.Len(s, jobs, len(rows))
	for i, job := range jobs {
		require.Equal(s, fmt.Sprint(i), string(job.Payload))
	}
}

func takeLargeRows(s takerStore) {
	s.register("large letter", "false")
	payload := `"` + strings.Repeat("x", occurrence.MaxPayloadBytes-2) + `"`
	rows := []newJobRow{{"kind": "large letter", "payload": payload}}
	for range 5 {
		rows = append(rows, newJobRow{"payload": payload})
	}
	s.insertRows("large", rows...)
	first, err := s.takeOnce()
	require.NoError(s, err)
	assert.True(s, first.HasMore)
	require.Len(s, first.Refused, 1)
	assert.Len(s, s.letterOf(first.Refused[0].MessageID).Body, len(payload))
	assert.Len(s, s.table.TakeIDs(s.T, "large"), 5)
}

func (s takerStore) letterOf(id string) deadletter.Content {
	s.Helper()
	letters := port.Of(s.db).Letters()
	heads, err := letters.FindLetters(s.Context(), deadletter.Match{ID: id, Limit: 2})
	require.NoError(s, err)
	require.Len(s, heads, 1, id)
	content, found, err := letters.ReadLetter(s.Context(), heads[0])
	require.NoError(s, err)
	require.True(s, found, id)
	return content
}

func takePastBadRows(s takerStore) {
	s.register("checked", `{"type": "integer"}`)
	s.insertRows("checked", newJobRow{"id": "old", "payload": "1"})
	require.Empty(s, s.table.Take(s.T))
	bad := []newJobRow{
		{"id": "against the schema", "payload": `"one"`},
		{"id": "old", "payload": "2"},
		{"id": "new", "payload": "2"},
		{"id": "no JSON", "payload": "{"}, // it has gone past the checks of the table
	}
	rows := append([]newJobRow{{"id": "new", "payload": "1"}}, bad...)
	s.insertRows("checked", append(rows, newJobRow{"id": "last", "payload": "1"})...)
	s.work()
	assert.Equal(s, []string{"old", "new", "last"}, s.table.TakeIDs(s.T, "checked"))
	for _, row := range bad {
		letter := s.letterOf(row["id"].(string))
		assert.Equal(s, "checked", letter.Subject)
		assert.Equal(s, row["payload"], string(letter.Body))
	}
	assert.Equal(s, len(bad), strings.Count(s.log.String(), "kept as a dead letter"))
}

// Each change is unknown to the taker, which has the schema before it in its cache.
func takeUnderNewSchemas(s takerStore) {
	s.insertRows("changing", newJobRow{"id": "unknown kind", "payload": "null"})
	require.Empty(s, s.table.Take(s.T))
	for _, name := range []string{"integer", "string"} {
		s.register("changing", fmt.Sprintf(`{"type": %q}`, name))
		s.insertRows("changing", newJobRow{"id": "integer under " + name, "payload": "1"}, newJobRow{"id": "string under " + name, "payload": `"a"`})
		assert.Len(s, s.table.Take(s.T), 1)
	}
	assert.Equal(s, []string{"unknown kind", "integer under integer", "string under string"}, s.table.TakeIDs(s.T, "changing"))
}

func takeAndPrune(s takerStore) {
	s.worker.Handle("pruned", func(context.Context, occurrence.Claimed) error { return nil })
	s.insertRows("pruned", newJobRow{}, newJobRow{"id": "named"})
	s.work()
	assert.Equal(s, []string{occurrence.ID(countersign.DefaultScope(), "pruned", "named")}, s.prune("pruned"))
}

func takeBehindWrappers(s takerStore) {
	runDue := func(ctx context.Context, db store.Backend) error {
		_, err := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{TakeNewJobs: true}).RunDue(ctx)
		return err
	}
	for name, wrap := range wholeWrappers {
		s.insertRows(name, newJobRow{})
		require.NoError(s, runDue(s.Context(), wrap(s.db)), name)
		assert.Len(s, s.table.Jobs(s.T, name), 1, name)
	}
	var malformed *countersign.MalformedError
	require.ErrorAs(s, store.Atomically(s.Context(), s.db, runDue), &malformed)
	assert.Equal(s, "option TakeNewJobs", malformed.Field)
}
