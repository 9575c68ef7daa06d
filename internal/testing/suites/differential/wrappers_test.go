package differential

import (
	"context"
	"net/http"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type (
	documentedWrapper struct{ store.Wrapper }
	plainWrapper      struct{ store.Backend }

	ownInterface interface{ store.Backend }
	ownWrapper   struct{ ownInterface }
)

// wholeWrappers have all methods of a store, and plainWrappers only those of an interface.
var (
	wholeWrappers = map[string]func(store.Backend) store.Backend{
		"documented": func(db store.Backend) store.Backend { return documentedWrapper{store.Wrap(db)} },
		"stacked": func(db store.Backend) store.Backend {
			return &documentedWrapper{store.Wrap(documentedWrapper{store.Wrap(db)})}
		},
	}
	plainWrappers = map[string]func(store.Backend) store.Backend{
		"plainWrapper": func(db store.Backend) store.Backend { return plainWrapper{db} },
		"ownWrapper":   func(db store.Backend) store.Backend { return documentedWrapper{store.Wrap(&ownWrapper{db})} },
	}
)

func backendOf(t *testing.T, db storetest.Backend) store.Backend {
	t.Helper()
	backend, ok := db.(store.Backend)
	require.True(t, ok)
	return backend
}

func TestOperatorsActBehindWrappers(t *testing.T) {
	t.Parallel()
	db := openEmpty(t, "memory")
	for name, wrap := range wholeWrappers {
		db := wrap(backendOf(t, db))
		job, err := occurrence.Define[int]("job", occurrence.JobOptions{}).Record(t.Context(), db, 1, &occurrence.RecordOptions{Delay: time.Hour})
		require.NoError(t, err, name)
		do := func(d ops.Decision) ops.Item {
			d.Operator = "ann"
			d.Reason = "why"
			item, err := ops.Do(t.Context(), db, d)
			require.NoError(t, err, "%s: %s", name, d.Action)
			return item
		}
		subject := countersign.NewSubject(countersign.JobSubject, job.ID)
		assert.Equal(t, "cancelled", do(ops.Decision{Subject: subject, Action: ops.Cancel, DryRun: true}).State, name)
		woken := do(ops.Decision{Subject: subject, Action: ops.Run})
		assert.Equal(t, "waiting", woken.State, name)
		assert.Equal(t, []ops.Action{ops.Cancel}, woken.Actions, "%s: it is due", name)
		do(ops.Decision{Subject: subject, Action: ops.Erase})
		erased, err := db.ReadOccurrence(t.Context(), occurrence.ReadOccurrence{Scope: countersign.DefaultScope(), ID: job.ID})
		require.NoError(t, err, name)
		assert.Empty(t, erased.Payload, name)

		require.NoError(t, store.Atomically(t.Context(), db, func(ctx context.Context, tx store.Backend) error {
			return tx.(once.Tx).RecordAnswer(ctx, once.Record{Key: once.Key{Handler: "h", ID: name}, Answer: []byte(`"private"`)})
		}), name)
		do(ops.Decision{Subject: countersign.NewSubject(countersign.MessageSubject, "h", name), Action: ops.Erase})
	}
	assert.NotContains(t, exportOf(t, engineOf(db)), "private")
}

// A plain wrapper can be a guard, or lead its calls to a transaction. So nothing is written past it.
func TestPlainWrappersAreNamedWithTheRemedy(t *testing.T) {
	t.Parallel()
	db := openEmpty(t, "memory")
	job, err := occurrence.Define[int]("job", occurrence.JobOptions{}).Record(t.Context(), backendOf(t, db), 1, &occurrence.RecordOptions{Delay: time.Hour})
	require.NoError(t, err)
	subject := countersign.NewSubject(countersign.JobSubject, job.ID)
	before := exportOf(t, engineOf(db))
	for name, wrap := range plainWrappers {
		db := wrap(backendOf(t, db))
		refusals := []error{relay.Send(t.Context(), db, relay.Message{Kind: "kind"})}
		for _, d := range []ops.Decision{
			{Subject: subject, Action: ops.Cancel, DryRun: true},
			{Subject: subject, Action: ops.Run},
			{Subject: subject, Action: ops.Erase},
			{Subject: countersign.NewSubject(countersign.MessageSubject, "h", "1"), Action: ops.Erase},
		} {
			d.Operator = "ann"
			d.Reason = "why"
			refusals = append(refusals, errorOf(ops.Do(t.Context(), db, d)))
		}
		for _, err := range refusals {
			require.ErrorIs(t, err, countersign.ErrRefused, name)
			assert.Regexp(t, `differential\.\w+Wrapper.*store\.Wrapper`, err.Error(), name)
		}
	}
	assert.Equal(t, before, exportOf(t, engineOf(db)))
}

// healthOf returns the status of the first check after the monitor has read the store.
func healthOf(t *testing.T, s observe.Store) int {
	t.Helper()
	return checkHealth(t, s, observe.Limits{Age: time.Nanosecond}).Code
}

func TestNoWrapperHidesAnUnfinishedErasure(t *testing.T) {
	t.Parallel()
	opened := openEmpty(t, "memory")
	db := backendOf(t, opened)
	all := map[string]observe.Store{"none": db}
	for name, wrap := range wholeWrappers {
		all[name] = wrap(db)
	}
	for name, wrap := range plainWrappers {
		_, err := observe.New(wrap(db), observe.Options{}).Status(t.Context())
		assert.ErrorContains(t, err, "let it embed store.Wrapper", name)
	}
	for name, s := range all {
		assert.Equal(t, http.StatusOK, healthOf(t, s), name)
	}

	interruptErasure(t, opened)
	erasures, err := engineOf(opened).ListErasures(t.Context())
	require.NoError(t, err)
	require.Len(t, erasures, 1)
	for name, s := range all {
		assert.Equal(t, http.StatusServiceUnavailable, healthOf(t, s), name)
	}
}
