package memory_test

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestHandlerThatHangsLosesTheWriteLock(t *testing.T) {
	type hangFunc = func(context.Context, *memory.Tx) error
	type runFunc = func(context.Context) error
	const timeout = 5 * time.Second
	quiet := slog.New(slog.DiscardHandler)
	newWorker := func(db *memory.Store) *occurrence.Worker {
		return occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: quiet, Timeout: timeout})
	}
	job := occurrence.Define[int]("hang", occurrence.JobOptions{Attempts: 1})
	for name, prepare := range map[string]func(*testing.T, *memory.Store, hangFunc) runFunc{
		"HandleTx": func(t *testing.T, db *memory.Store, hang hangFunc) runFunc {
			w := newWorker(db)
			occurrence.HandleTx(job, w, db, func(ctx context.Context, tx *memory.Tx, _ int, _ occurrence.Claimed) error {
				return hang(ctx, tx)
			})
			_, err := job.Record(t.Context(), db, 1, nil)
			require.NoError(t, err)
			return w.Run
		},
		"a job's own transaction": func(t *testing.T, db *memory.Store, hang hangFunc) runFunc {
			w := newWorker(db)
			job.Handle(w, func(ctx context.Context, _ int, _ occurrence.Claimed) error { return db.InTx(ctx, hang) })
			_, err := job.Record(t.Context(), db, 1, nil)
			require.NoError(t, err)
			return w.Run
		},
		"a flow's step": func(t *testing.T, db *memory.Store, hang hangFunc) runFunc {
			w := newWorker(db)
			order := flow.Define[int, int]("order", flow.Options{Timeout: timeout})
			order.Handle(w, func(f *flow.Run, _ int) (int, error) {
				return flow.Tx(f, db, "hang", func(ctx context.Context, tx *memory.Tx) (int, error) { return 0, hang(ctx, tx) })
			})
			_, err := order.Start(t.Context(), db, 1, &occurrence.RecordOptions{ID: "1"})
			require.NoError(t, err)
			return w.Run
		},
		"an observer": func(t *testing.T, db *memory.Store, hang hangFunc) runFunc {
			log := eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "eu"})
			types := []eventlog.EventType{{ID: "noted", Schema: []byte("true")}}
			_, err := db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: types})
			require.NoError(t, err)
			events := []eventlog.Event{{Type: "noted", Source: "a", Content: []byte("1")}}
			_, err = db.AppendEvents(t.Context(), eventlog.AppendEvents{Sequence: log, Events: events})
			require.NoError(t, err)
			o, err := eventlog.NewTxObserver(db, func(ctx context.Context, tx *memory.Tx, _ eventlog.Delivery) error {
				return hang(ctx, tx)
			}, eventlog.ObserverOptions{Name: "reader", Sequence: log, DeliveryTimeout: timeout, Logger: quiet})
			require.NoError(t, err)
			return o.Run
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := memory.New()
				note := occurrence.Define[int]("note", occurrence.JobOptions{})
				write := func(ctx context.Context, to occurrence.Recorder, id string) error {
					_, err := note.Record(context.WithoutCancel(ctx), to, 1, &occurrence.RecordOptions{ID: id})
					return err
				}
				hangs, wake := make(chan struct{}), make(chan struct{})
				var hasRun atomic.Bool
				run := prepare(t, db, func(ctx context.Context, tx *memory.Tx) error {
					if hasRun.Swap(true) {
						return nil
					}
					assert.NoError(t, write(ctx, tx, "early"))
					close(hangs)
					<-wake
					assert.ErrorIs(t, write(ctx, tx, "late"), store.ErrTxDone)
					return nil
				})
				go func() { _ = run(t.Context()) }()

				<-hangs
				assert.ErrorAs(t, write(t.Context(), db, "blocked"), new(*store.BusyError))
				time.Sleep(11 * time.Second)
				assert.NoError(t, db.InTx(t.Context(), func(ctx context.Context, tx *memory.Tx) error {
					close(wake)
					synctest.Wait()
					assert.ErrorAs(t, write(t.Context(), db, "blocked"), new(*store.BusyError), "the lock is still this one's")
					return write(ctx, tx, "other")
				}))
				for id, isStored := range map[string]bool{"early": false, "late": false, "other": true} {
					_, err := note.Ref(id).Read(t.Context(), db)
					assert.Equal(t, isStored, err == nil, id)
				}
			})
		})
	}
}
