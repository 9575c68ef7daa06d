package store_test

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver/kv"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A new method of the stores needs a forwarder in wrapper.go.
func TestWrapperHasEveryMethodOfAStore(t *testing.T) {
	wrapper := reflect.ValueOf(store.Wrap(memory.New()))
	for method, bound := range reflect.ValueOf(memory.New()).Methods() {
		if method.Name == "InTx" {
			continue
		}
		forwarder := wrapper.MethodByName(method.Name)
		if assert.True(t, forwarder.IsValid(), method.Name) {
			assert.Equal(t, bound.Type(), forwarder.Type(), method.Name)
		}
	}
}

// A closed store refuses each call, and a foreign one lacks the newer methods. So the errors show where a call has ended.
func TestWrapperForwardsOrNamesTheRemedy(t *testing.T) {
	closed := memory.New()
	require.NoError(t, closed.Close())
	call := func(db store.Backend, name string) error {
		method := reflect.ValueOf(db).MethodByName(name)
		args := []reflect.Value{reflect.ValueOf(t.Context())}
		for i := 1; i < method.Type().NumIn(); i++ {
			args = append(args, reflect.Zero(method.Type().In(i)))
		}
		results := method.Call(args)
		err, _ := results[len(results)-1].Interface().(error)
		return err
	}
	for method := range reflect.TypeFor[store.Wrapper]().Methods() {
		_, isFrozen := reflect.TypeFor[store.Backend]().MethodByName(method.Name)
		if isFrozen || method.Type.NumIn() == 1 { // it takes no context
			continue
		}
		assert.Equal(t, call(closed, method.Name), call(store.Wrap(closed), method.Name), method.Name)
		err := call(store.Wrap(foreign{}), method.Name)
		require.ErrorAs(t, err, new(*store.UnsupportedError), method.Name)
		assert.Regexp(t, method.Name+`.*store_test\.foreign.*store\.Wrapper`, err.Error())
	}

	db := memory.New()
	require.NoError(t, store.Wrap(db).Close())
	_, err := db.ListQueues(t.Context())
	require.ErrorIs(t, err, countersign.ErrClosed)
}

// foreign stands for a store of its own, or a wrapper that keeps its store in a named field.
type foreign struct{ store.Backend }

type plain struct{ store.Backend }

// A recorder is a telemetry that keeps the names of the operations.
type recorder struct {
	mu    sync.Mutex
	names []string
}

func (*recorder) Trace(context.Context) string { return "" }

func (r *recorder) Begin(ctx context.Context, op countersign.Operation) (context.Context, func(countersign.Result)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.names = append(r.names, op.Name)
	return ctx, nil
}

// A handle is what the features of the next test need.
type handle interface {
	store.Backend
	once.Database[*kv.Tx]
}

type documentedHandle struct {
	store.Wrapper
	once.Database[*kv.Tx]
}

// useEverything handles a message, a schedule's job, an owner's command and its effect, and returns the operations that were told.
func useEverything(t *testing.T, wrap func(*memory.Store) handle) []string {
	t.Helper()
	told := &recorder{}
	backend := memory.OpenWith(memory.NewMedium(), &memory.Options{Telemetry: told})
	db := wrap(backend)
	ctx := t.Context()

	_, err := once.Do(ctx, db, once.Message{Handler: "h", ID: "outer"}, func(ctx context.Context, tx *kv.Tx) (string, error) {
		inner, err := once.In(ctx, struct{ *kv.Tx }{tx}, once.Message{Handler: "h", ID: "inner"}, func(context.Context) (string, error) { return "ok", nil })
		return inner.Answer, err
	})
	require.NoError(t, err)

	job := occurrence.Define[int]("job", occurrence.JobOptions{})
	_, err = job.Record(ctx, db, 1, nil)
	require.NoError(t, err)
	hourly := occurrence.Schedule{ID: "hourly", Trigger: "job", Cron: "@hourly", Payload: []byte("2")}
	require.NoError(t, db.SetSchedule(ctx, occurrence.SetSchedule{Schedule: hourly}))
	time.Sleep(time.Hour)
	worker := occurrence.NewWorker(db, countersign.Scope{}, occurrence.WorkerOptions{})
	var payloads []int
	job.Handle(worker, func(_ context.Context, n int, _ occurrence.Claimed) error {
		payloads = append(payloads, n)
		return nil
	})
	_, err = worker.RunDue(ctx)
	require.NoError(t, err)
	assert.Equal(t, []int{1, 2}, payloads)

	host := durable.NewHost(db, durable.Machine[int, int, int]{
		Decide:  func(_, n int) (durable.Decision[int], error) { return durable.Decision[int]{Events: []int{n}}, nil },
		Version: 1,
		Apply:   func(sum, n int) int { return sum + n },
	}, nil)
	grant, err := host.Acquire(ctx, "owner")
	require.NoError(t, err)
	_, err = host.Handle(ctx, grant, durable.Inbox{ID: "1"}, 1)
	require.NoError(t, err)

	require.NoError(t, relay.Send(ctx, backend, relay.Message{Kind: "kind"}))
	relaying, stop := context.WithTimeout(ctx, time.Minute)
	defer stop()
	err = relay.New(db, relay.PublisherFunc(func(context.Context, relay.Publication) error { return nil }), relay.Options{}).Run(relaying)
	require.ErrorIs(t, err, context.DeadlineExceeded)

	slices.Sort(told.names)
	return told.names
}

func TestWrappersKeepTheFeaturesAndTheirTelemetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		want := useEverything(t, func(db *memory.Store) handle { return db })
		assert.Subset(t, want, []string{countersign.HandleMessage, countersign.HandleJob, countersign.HandleCommand, countersign.PublishEffect})
		assert.Equal(t, want, useEverything(t, func(db *memory.Store) handle { return documentedHandle{store.Wrap(db), db} }))
		assert.Equal(t, want, useEverything(t, func(db *memory.Store) handle { return struct{ *memory.Store }{db} }))
	})
}

// A counting wrapper sees the searches for jobs, and forbids one act.
type counting struct {
	store.Wrapper
	searches *int
}

func (c counting) FindOccurrences(ctx context.Context, req occurrence.FindOccurrences) ([]occurrence.ReadOccurrence, error) {
	*c.searches++
	return c.Wrapper.FindOccurrences(ctx, req)
}

func (counting) EraseOccurrence(context.Context, occurrence.EraseOccurrence) (occurrence.Settled, error) {
	return occurrence.Settled{}, assert.AnError
}

func TestWrapperSeesRealCallsOnly(t *testing.T) {
	db := counting{store.Wrap(memory.New()), new(int)}
	job, err := occurrence.Define[int]("job", occurrence.JobOptions{}).Record(t.Context(), db, 1, nil)
	require.NoError(t, err)
	_, err = ops.List(t.Context(), db, ops.Filter{})
	require.NoError(t, err)
	assert.Zero(t, *db.searches)

	erase := ops.Decision{Action: ops.Erase, Subject: countersign.NewSubject(countersign.JobSubject, job.ID), Operator: "ann", Reason: "why"}
	_, err = ops.Do(t.Context(), store.Wrap(db), erase)
	require.ErrorIs(t, err, assert.AnError, "an outer wrapper does not lead past an inner one")
}

// A flowGuard refuses the writes to flows.
type flowGuard struct{ store.Wrapper }

func (flowGuard) SignalFlow(context.Context, occurrence.SignalFlow) (bool, error) {
	return false, assert.AnError
}
func (flowGuard) CancelFlow(context.Context, occurrence.CancelFlow) error { return assert.AnError }

func TestGuardSeesSignalsAndCancellations(t *testing.T) {
	ctx := t.Context()
	db := flowGuard{store.Wrap(memory.New())}
	order := flow.Define[int, int]("order", flow.Options{})
	ref, err := order.Start(ctx, db, 1, nil)
	require.NoError(t, err)
	require.ErrorIs(t, flow.NewSignal[int]("paid").Send(ctx, db, ref, 1), assert.AnError)
	require.ErrorIs(t, ref.Cancel(ctx, db, "why"), assert.AnError)

	job := countersign.NewSubject(countersign.JobSubject, occurrence.ID(countersign.DefaultScope(), order.Trigger(), ref.ID()))
	for _, d := range []ops.Decision{{Action: ops.Undo}, {Action: ops.Signal, Signal: "paid", Value: "1"}} {
		d.Subject, d.Operator, d.Reason = job, "ann", "why"
		_, err = ops.Do(ctx, db, d)
		require.ErrorIs(t, err, assert.AnError, d.Action)
	}
}

// A privateWrapper embeds an interface whose name is not exported.
type privateWrapper struct{ handle }

func TestWrapperThatWouldLoseFeaturesIsRefusedAtTheStart(t *testing.T) {
	ctx := t.Context()
	backend := memory.New()
	for _, db := range []store.Backend{
		plain{backend}, &plain{store.Wrap(backend)}, privateWrapper{backend}, store.Wrap(plain{backend}), store.Wrapper{Backend: backend},
	} {
		worker := occurrence.NewWorker(db, countersign.Scope{}, occurrence.WorkerOptions{})
		occurrence.Define[int]("job", occurrence.JobOptions{}).Handle(worker, func(context.Context, int, occurrence.Claimed) error { return nil })
		publisher := relay.PublisherFunc(func(context.Context, relay.Publication) error { return nil })
		facts := func(string, durable.Record) (*proof.Fact, error) { return nil, nil }
		_, ofRunDue := worker.RunDue(ctx)
		_, ofGate := ack.NewGate(db, ack.Contract{}, ack.Options{})
		_, ofObserver := eventlog.NewObserver(db, func(context.Context, eventlog.Delivery) error { return nil }, eventlog.ObserverOptions{})
		_, ofStatus := ops.Status(ctx, db)
		for name, err := range map[string]error{
			"worker": worker.Run(ctx), "RunDue": ofRunDue, "gate": ofGate, "observer": ofObserver, "status": ofStatus,
			"relay":      relay.New(db, publisher, relay.Options{}).Run(ctx),
			"projection": projection.New(db, "p", facts, projection.Options{}).Run(ctx),
		} {
			require.ErrorIs(t, err, countersign.ErrMalformed, "%s on a %T", name, db)
			assert.ErrorContains(t, err, "let it embed store.Wrapper", "%s on a %T", name, db)
		}
	}
}

func TestHandlersAreRefusedOnlyIfAWrapperHidesTelemetry(t *testing.T) {
	do := func(db *memory.Store) error {
		handle := func(context.Context, *kv.Tx) (int, error) { return 1, nil }
		_, err := once.Do(t.Context(), struct{ once.Database[*kv.Tx] }{db}, once.Message{Handler: "h", ID: "1"}, handle)
		return err
	}
	require.NoError(t, do(memory.New()))
	require.ErrorContains(t, do(memory.OpenWith(memory.NewMedium(), &memory.Options{Telemetry: &recorder{}})), "hides its telemetry")
}

func TestCapabilitiesOfAWrapperAreThoseOfItsBackend(t *testing.T) {
	db := memory.New()
	assert.Equal(t, store.CapabilitiesOf(db), store.CapabilitiesOf(store.Wrap(db)))
	require.NoError(t, db.Atomically(t.Context(), func(_ context.Context, tx store.Backend) error {
		assert.Equal(t, store.CapabilitiesOf(tx), store.CapabilitiesOf(store.Wrap(tx)))
		return nil
	}))
}

func TestWrappersOfNothingAreRefused(t *testing.T) {
	circle := &plain{}
	circle.Backend = circle
	for _, db := range []store.Backend{nil, plain{}, (*plain)(nil), plain{(*memory.Store)(nil)}, circle, store.Wrapper{}, store.Wrap(nil)} {
		require.ErrorIs(t, relay.Send(t.Context(), db, relay.Message{Kind: "kind"}), countersign.ErrRefused)
		_, err := store.Wrap(db).Prune(t.Context(), retention.Policy{})
		require.ErrorIs(t, err, errors.ErrUnsupported)
		assert.Nil(t, store.Wrap(db).Telemetry())
		assert.NoError(t, port.CheckWrapper(db))
	}
}
