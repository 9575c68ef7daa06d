package engine_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func named(name string) eventlog.Event {
	return eventlog.Event{Type: "named", Source: "of " + name, Subject: name, Content: fmt.Appendf(nil, "{%q:%q}", "name", name)}
}

// withNames returns a store with n events, and a constraint that was registered after them.
func withNames(t *testing.T, n int, keys countersign.KeyStore) (db *memory.Store, log eventlog.Sequence) {
	t.Helper()
	db, log = memory.OpenWith(memory.NewMedium(), &memory.Options{Keys: keys}), eventlog.Log(shop)
	types := []eventlog.EventType{{ID: "named", Schema: []byte("true")}, {ID: "other", Schema: []byte("true")}}
	_, err := db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: types})
	require.NoError(t, err)
	events := make([]eventlog.Event, n)
	for i := range events {
		events[i] = named(fmt.Sprint(i))
	}
	_, err = db.AppendEvents(t.Context(), eventlog.AppendEvents{Sequence: log, Events: events})
	require.NoError(t, err)
	_, err = db.RegisterConstraints(t.Context(), eventlog.RegisterConstraints{EventStore: "shop", Constraints: []eventlog.Constraint{
		{Name: "name", Kind: eventlog.UniqueValue, Covers: []eventlog.Covered{{Type: "named", Properties: []string{"name"}}}},
	}})
	require.NoError(t, err)
	return db, log
}

// The index can be built in steps, before an append needs it.
func TestIndexIsBuiltInSteps(t *testing.T) {
	db, log := withNames(t, 1000, nil)
	through := uint64(0)
	for steps := 1; ; steps++ {
		p, err := db.BuildIndex(t.Context(), log)
		require.NoError(t, err)
		require.Greater(t, p.Through, through)
		assert.EqualValues(t, 1000, p.Next)
		if through = p.Through; p.Complete {
			assert.Equal(t, 2, steps)
			break
		}
	}
	_, err := db.AppendEvents(t.Context(), eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{{Type: "named", Source: "another", Content: []byte(`{"name":"999"}`)}}})
	var violations *eventlog.ViolationsError
	require.ErrorAs(t, err, &violations)

	// A constraint for a type without events needs one step, however long the log is.
	_, err = db.RegisterConstraints(t.Context(), eventlog.RegisterConstraints{EventStore: "shop", Constraints: []eventlog.Constraint{
		{Name: "other", Kind: eventlog.UniqueEventType, Covers: []eventlog.Covered{{Type: "other"}}},
	}})
	require.NoError(t, err)
	p, err := db.BuildIndex(t.Context(), log)
	require.NoError(t, err)
	assert.True(t, p.Complete)
}

// An append in a transaction of the caller's completes the index there.
func TestIndexIsCompletedInATransaction(t *testing.T) {
	db, log := withNames(t, 1000, nil)
	err := db.Atomically(t.Context(), func(ctx context.Context, tx store.Backend) error {
		_, err := tx.AppendEvents(ctx, eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{named("new")}})
		return err
	})
	require.NoError(t, err)
	p, err := db.BuildIndex(t.Context(), log)
	require.NoError(t, err)
	assert.Equal(t, eventlog.IndexProgress{Through: 1001, Next: 1001, Complete: true}, p)
}

type slowKeys struct{ countersign.KeyStore }

func (k slowKeys) SubjectKey(ctx context.Context, subject string, create bool) ([]byte, error) {
	time.Sleep(time.Second)
	return k.KeyStore.SubjectKey(ctx, subject, create)
}

// A slow key store makes the steps smaller, so that no server ends their transactions.
func TestIndexIsBuiltWithSlowKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, log := withNames(t, 20, slowKeys{memory.New()})
		time.Sleep(time.Hour) // the process forgets the keys
		began := time.Now()
		_, err := db.BuildIndex(t.Context(), log)
		require.NoError(t, err)
		assert.Less(t, time.Since(began), 5*time.Second)
		for i := range 20 {
			taken := named(fmt.Sprint(i))
			taken.Source = "another"
			_, err := db.AppendEvents(t.Context(), eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{taken}})
			var violations *eventlog.ViolationsError
			require.ErrorAs(t, err, &violations, i)
		}
	})
}
