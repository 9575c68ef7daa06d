package differential

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// On every database, a handler's rows and the observer's progress commit together: each event is
// written once, although many deliveries fail after they have written, and runners change.
func TestTxObserver(t *testing.T) {
	t.Parallel()
	t.Run("sqlite", func(t *testing.T) { observeInTx[*sqlite.Tx](t, openEmpty(t, "sqlite").(*sqlite.Store)) })
	t.Run("postgres", func(t *testing.T) { observeInTx[*postgres.Tx](t, openEmpty(t, "postgres").(*postgres.Store)) })
	t.Run("mongo", func(t *testing.T) { observeInTx[*mongo.Tx](t, openEmpty(t, "mongo").(*mongo.Store)) })
}

type tx interface {
	eventlog.Observers
	eventlog.Store
}

func observeInTx[T tx](t *testing.T, db interface {
	eventlog.TxLog[T]
	eventlog.Store
}) {
	t.Parallel() // most of the time, it waits for retries
	const events = 40
	log := eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "eu"})
	copies := eventlog.Sequence{Namespace: log.Namespace, Name: "copies"}
	key := eventlog.ObserverKey{Sequence: log, Name: "copier"}
	_, err := db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "happened", Schema: []byte("true")}}})
	require.NoError(t, err)
	run := func() (stop func()) {
		o, err := eventlog.NewTxObserver(db, func(ctx context.Context, tx T, d eventlog.Delivery) error {
			_, err := tx.AppendEvents(ctx, eventlog.AppendEvents{Sequence: copies, Events: []eventlog.Event{d.Event}})
			if d.Number%9 == 0 && d.Attempt == 1 {
				return errors.Join(err, errors.New("fails after it has written"))
			}
			return err
		}, eventlog.ObserverOptions{Name: key.Name, Sequence: log, Lease: 20 * time.Second})
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- o.Run(ctx) }()
		return func() {
			cancel()
			require.ErrorIs(t, <-ended, context.Canceled)
		}
	}
	for half := range 2 {
		batch := make([]eventlog.Event, events/2)
		for i := range batch {
			batch[i] = eventlog.Event{Type: "happened", Source: fmt.Sprint(i % 7), Content: fmt.Append(nil, half*events/2+i)}
		}
		appended, err := db.AppendEvents(t.Context(), eventlog.AppendEvents{Sequence: log, Events: batch})
		require.NoError(t, err)
		stop := run()
		for n := appended.First; n <= appended.Last; {
			err := eventlog.WaitObserved(t.Context(), db, key, n)
			if _, early := errors.AsType[*eventlog.UnknownObserverError](err); early {
				continue
			}
			require.NoError(t, err)
			n++
		}
		stop()
	}
	seen := map[string]bool{}
	for e, err := range eventlog.Events(t.Context(), db, eventlog.ReadEvents{Sequence: copies}) {
		require.NoError(t, err)
		assert.False(t, seen[string(e.Content)], "event %s was written twice", e.Content)
		seen[string(e.Content)] = true
	}
	assert.Len(t, seen, events)
}
