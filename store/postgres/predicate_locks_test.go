package postgres_test

import (
	"context"
	"database/sql"
	"errors"
	"sync"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A namedWork enqueues something whose ids and keys begin with name.
type namedWork func(ctx context.Context, tx store.Backend, name string) error

func shipWith(options func(name string) occurrence.RecordOptions) namedWork {
	return func(ctx context.Context, tx store.Backend, name string) error {
		return errorOf(shipping.Record(ctx, tx, 0, new(options(name))))
	}
}

func sendWith(message func(name string) relay.Message) namedWork {
	return func(ctx context.Context, tx store.Backend, name string) error {
		m := message(name)
		m.Kind = "placed"
		return relay.Send(ctx, tx, m)
	}
}

var unrelatedWork = map[string]namedWork{
	"job":        shipWith(func(string) occurrence.RecordOptions { return occurrence.RecordOptions{} }),
	"id":         shipWith(func(name string) occurrence.RecordOptions { return occurrence.RecordOptions{ID: name} }),
	"order key":  shipWith(func(name string) occurrence.RecordOptions { return occurrence.RecordOptions{OrderKey: name} }),
	"unique key": shipWith(func(name string) occurrence.RecordOptions { return occurrence.RecordOptions{UniqueKey: name} }),
	"replace": shipWith(func(name string) occurrence.RecordOptions {
		return occurrence.RecordOptions{UniqueKey: name, Replace: true}
	}),
	"several jobs": func(ctx context.Context, tx store.Backend, _ string) error {
		return errorOf(shipping.RecordAll(ctx, tx, []int{1, 2, 3}, nil))
	},
	"message":              sendWith(func(string) relay.Message { return relay.Message{} }),
	"message's id":         sendWith(func(name string) relay.Message { return relay.Message{ID: name} }),
	"message's key":        sendWith(func(name string) relay.Message { return relay.Message{Key: name} }),
	"message's key and id": sendWith(func(name string) relay.Message { return relay.Message{Key: name, ID: name} }),
}

// Each transaction enqueues twice. The second time through, half of the ids and keys exist.
func TestUnrelatedSerializableEnqueuesBothCommit(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := suiteDatabase(t, serverDSN(t))
	openDeferring(t, dsn) // registers the kind
	s := openApplication(t, setting(dsn, "pool_max_conns", "8"), postgres.Options{BusyTimeout: patience}).Store
	db := stdlib.OpenDBFromPool(s.Pool())
	defer db.Close()
	for handle, begin := range map[string]beginner{"pgx": beginAt(pgx.Serializable), "sql": beginOnSQL(db, sql.LevelSerializable)} {
		for name, work := range unrelatedWork {
			for _, second := range []string{"2", "3"} {
				ctx, prefix := t.Context(), handle+name
				err := inCallersTx(t, s, begin, func(a *postgres.Tx) error {
					return inCallersTx(t, s, begin, func(b *postgres.Tx) error {
						return errors.Join(
							work(ctx, a, prefix+"a1"), work(ctx, b, prefix+"b1"),
							work(ctx, a, prefix+"a"+second), work(ctx, b, prefix+"b"+second))
					})
				})
				assert.NoError(t, err, "%s, %s, %s", handle, name, second)
			}
		}
	}
}

func TestUnrelatedSerializableHandlersEnqueueTwiceInOneRun(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := suiteDatabase(t, serverDSN(t))
	openDeferring(t, dsn) // registers the kind
	options := postgres.Options{BusyTimeout: patience, Isolation: pgx.Serializable}
	s := openApplication(t, setting(dsn, "pool_max_conns", "8"), options).Store
	require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error { return shipWithoutID(ctx, tx, "", 0) }))
	for name, work := range unrelatedWork {
		var handlers, overlap sync.WaitGroup
		overlap.Add(2)
		for _, prefix := range []string{name + "a", name + "b"} {
			handlers.Go(func() {
				runs := 0
				assert.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
					err := errors.Join(work(ctx, tx, prefix+"1"), work(ctx, tx, prefix+"2"))
					if runs++; runs == 1 {
						overlap.Done()
						overlap.Wait()
					}
					return err
				}))
				assert.Equal(t, 1, runs, name)
			})
		}
		handlers.Wait()
	}
}

func TestSerializableHandlerFindsItsTriedJob(t *testing.T) {
	parallel(t)
	s := openCounted(t, suiteDatabase(t, serverDSN(t)), pgx.Serializable)
	require.NoError(t, errorOf(shipping.Record(t.Context(), s.Store, 0, nil)))
	for _, id := range []string{"fills the cache", "is tried"} {
		require.NoError(t, s.handle(t, id, func(ctx context.Context, tx *postgres.Tx) error {
			for _, isDuplicate := range []bool{false, true} {
				job, err := shipping.Record(ctx, tx, 0, &occurrence.RecordOptions{ID: id})
				require.NoError(t, err)
				assert.Equal(t, isDuplicate, job.AlreadyRecorded)
			}
			return nil
		}))
	}
}

// Each call has a Tx of its own, which knows nothing of the earlier ones.
func TestSerializableEnqueueFindsTheRowsOfItsTransaction(t *testing.T) {
	parallel(t)
	s := openDeferring(t, suiteDatabase(t, serverDSN(t)))
	ctx := t.Context()
	require.NoError(t, unrelatedWork["message's key"](ctx, s.Store, "old"))
	require.NoError(t, pgx.BeginTxFunc(ctx, s.Pool(), pgx.TxOptions{IsoLevel: pgx.Serializable}, func(own pgx.Tx) error {
		for _, options := range []occurrence.RecordOptions{{ID: "new"}, {ID: "ordered", OrderKey: "key"}, {UniqueKey: "key"}} {
			for _, isDuplicate := range []bool{false, true} {
				job, err := shipping.Record(ctx, s.Tx(own), 0, &options)
				require.NoError(t, err)
				assert.Equal(t, isDuplicate, job.AlreadyRecorded, "%+v", options)
			}
		}
		for _, key := range []string{"new", "old"} {
			for _, id := range []string{"b", "a", "b"} {
				require.NoError(t, relay.Send(ctx, s.Tx(own), relay.Message{Kind: "placed", Key: key, ID: id}))
			}
		}
		return nil
	}))
	assert.Len(t, s.newJobs(t), 3)
	assert.Equal(t, []string{"b", "a"}, s.messagesOf(t, "new"))
	assert.Equal(t, []string{"b", "a"}, s.messagesOf(t, "old")[1:])
}

func TestSerializableSendNoticesAKeyThatChangedSinceItsSnapshot(t *testing.T) {
	parallel(t)
	s := openDeferring(t, suiteDatabase(t, serverDSN(t)))
	send := unrelatedWork["message's key"]
	require.NoError(t, send(t.Context(), s.Store, "order"))
	err := inCallersTx(t, s.Store, beginAt(pgx.Serializable), func(tx *postgres.Tx) error {
		require.NoError(t, errorOf(tx.PGX.Exec(t.Context(), insertSale)))
		require.NoError(t, send(t.Context(), s.Store, "order"))
		return send(t.Context(), tx, "order")
	})
	assert.ErrorAs(t, err, new(*store.BusyError))
	assert.Len(t, s.messagesOf(t, "order"), 2)
}
