package countersigntest_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/mongotest"
	"github.com/countersign/countersign/countersigntest/postgrestest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type invoice struct{ Cents int }

// A recorder is a test that notes its failures.
type recorder struct {
	testing.TB
	failures string
	cleanups []func()
}

func (r *recorder) Errorf(format string, args ...any) { r.failures += fmt.Sprintf(format, args...) }
func (r *recorder) Cleanup(f func())                  { r.cleanups = append(r.cleanups, f) }
func (r *recorder) Failed() bool                      { return r.failures != "" }
func (r *recorder) FailNow()                          { runtime.Goexit() }
func (r *recorder) Fatalf(format string, args ...any) {
	r.Errorf(format, args...)
	runtime.Goexit()
}

// failures returns with what a test fails.
func failures(t *testing.T, test func(t testing.TB)) string {
	r := &recorder{TB: t}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		defer func() {
			for i := range r.cleanups {
				r.cleanups[len(r.cleanups)-1-i]()
			}
		}()
		test(r)
	}()
	<-ended
	return r.failures
}

// A transaction of any backend.
type transaction interface {
	once.Tx
	Record(ctx context.Context, trigger, id string, payload any) error
}

type backend[T transaction] interface {
	countersigntest.Store
	store.Backend
	once.Database[T]
}

// Clocks, faults and assertions are the same on every backend.
func TestMemory(t *testing.T) { onBackend(t, countersigntest.Memory) }
func TestSQLite(t *testing.T) { onBackend(t, sqlitetest.New) }

func TestPostgres(t *testing.T) {
	onBackend(t, func(t testing.TB) *countersigntest.Database[*postgres.Store] { return postgrestest.New(t, "") })
}

func TestMongo(t *testing.T) {
	onBackend(t, func(t testing.TB) *countersigntest.Database[*mongo.Store] { return mongotest.New(t, "") })
}

func onBackend[T transaction, S backend[T]](t *testing.T, create func(testing.TB) *countersigntest.Database[S]) {
	test := create(t)
	db := test.Open()
	expectNothing(t, db)
	reserve := func(id string) (runs int, err error) {
		answer, err := once.Do(t.Context(), db, once.Message{Handler: "reserve", ID: id}, func(ctx context.Context, tx T) (string, error) {
			runs++
			return "reserved " + id, tx.Record(ctx, "send-invoice", id, invoice{runs})
		})
		if err == nil {
			assert.Equal(t, "reserved "+id, answer)
		}
		return runs, err
	}
	worker := func(handle func(occurrence.Claimed) error) *occurrence.Worker {
		w := occurrence.NewWorker(db, countersign.Scope{}, occurrence.WorkerOptions{})
		w.Handle("send-invoice", func(_ context.Context, o occurrence.Claimed) error { return handle(o) })
		return w
	}
	succeed := func(occurrence.Claimed) error { return nil }

	// A message whose answer was lost is handled once.
	test.FailCommits(countersigntest.LostReply)
	runs, err := reserve("1")
	require.NoError(t, err)
	assert.Equal(t, 1, runs)
	assert.Equal(t, "reserved 1", countersigntest.Answer[string](t, db, "reserve", "1"))
	assert.Contains(t, failures(t, func(t testing.TB) { countersigntest.NoAnswer(t, db, "reserve", "1") }), `has an answer, want none: "reserved 1"`)
	job := countersigntest.Jobs[invoice](t, db, "send-invoice", 1)[0]
	assert.Equal(t, invoice{1}, job.Payload)
	assert.Equal(t, test.Now(), job.RecordedAt)

	// A transaction that was refused has written nothing.
	test.FailCommits(countersigntest.Unavailable)
	_, err = reserve("2")
	require.ErrorIs(t, err, countersign.ErrRetryable)
	countersigntest.Jobs[invoice](t, db, "send-invoice", 1)
	_, err = reserve("2")
	require.NoError(t, err)

	// The result of a transaction of unknown outcome is not safe.
	var recorded []occurrence.Recorded
	test.FailCommits(countersigntest.LostReply)
	err = db.InTx(t.Context(), func(ctx context.Context, tx T) (err error) {
		recorded, err = any(tx).(store.Backend).RecordOccurrences(ctx, occurrence.RecordOccurrences{
			Scope: countersign.DefaultScope(), Records: []occurrence.Record{{Trigger: "send-invoice", IdempotencyID: "3", Payload: []byte("{}")}},
		})
		return err
	})
	require.ErrorIs(t, err, countersign.ErrUnknownOutcome)
	assert.False(t, recorded[0].AckSafe())

	// Owners.
	_, err = db.CreateOwner(t.Context(), durable.CreateOwner{Owner: "order", Mode: durable.EventHistory})
	require.NoError(t, err)
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(`{"Cents":5}`)}
	commit := durable.Commit{Owner: "order", Inbox: durable.Inbox{ID: "1"}, State: durable.Append(payload), Effects: []durable.Intent{{ID: "mail", Kind: "mail", Payload: payload}}}
	test.FailCommits(countersigntest.Unavailable, countersigntest.LostReply)
	_, err = db.CommitOwner(t.Context(), commit)
	require.ErrorIs(t, err, countersign.ErrRetryable)
	countersigntest.Effects[any](t, db, "order", "mail", 0)
	_, err = db.CommitOwner(t.Context(), commit)
	require.ErrorIs(t, err, countersign.ErrUnknownOutcome)
	res, err := db.CommitOwner(t.Context(), commit)
	require.NoError(t, err)
	assert.True(t, res.Duplicate)
	assert.Equal(t, invoice{5}, countersigntest.Effects[invoice](t, db, "order", "mail", 1)[0].Payload)

	// Jobs follow the clock. The worker repeats what has an unknown outcome.
	handled := countersigntest.Work(t, worker(func(o occurrence.Claimed) error {
		switch o.IdempotencyID {
		case "1":
			return errors.New("no paper")
		case "2":
			return occurrence.NotYet(time.Hour, nil)
		}
		test.FailCommits(countersigntest.LostReply)
		return nil
	}))
	require.Len(t, handled.Done, 1)
	require.Len(t, handled.Failed, 1)
	require.Len(t, handled.Postponed, 1)
	assert.Equal(t, "no paper", handled.Failed[0].LastError)
	assert.Equal(t, test.Now().Add(time.Hour), handled.Postponed[0].DueAt)
	assert.Empty(t, countersigntest.Work(t, worker(succeed)))
	test.Advance(time.Second)
	assert.Len(t, countersigntest.Work(t, worker(succeed)).Done, 1)
	test.Set(test.Now().Add(time.Hour))
	assert.Len(t, countersigntest.Work(t, worker(succeed)).Done, 1)

	// A process that is killed after a commit has committed, and does nothing more.
	test.FailCommits(countersigntest.KilledAfter)
	_, err = reserve("4")
	require.ErrorIs(t, err, countersign.ErrUnknownOutcome)
	dead := db
	runs, err = reserve("4")
	require.ErrorIs(t, err, countersign.ErrClosed)
	assert.Zero(t, runs)
	_, err = dead.ReadPending(t.Context(), durable.ReadPending{Owner: "order"})
	require.ErrorIs(t, err, countersign.ErrClosed)
	db = test.Open()
	assert.Equal(t, "reserved 4", countersigntest.Answer[string](t, db, "reserve", "4"))

	// A worker that is killed loses its job when the lease ends.
	assert.Zero(t, countersigntest.Work(t, worker(func(occurrence.Claimed) error { test.Kill(); return nil })))
	db = test.Open()
	assert.Zero(t, countersigntest.Work(t, worker(succeed)))
	test.Advance(occurrence.DefaultLease)
	done := countersigntest.Work(t, worker(succeed)).Done
	require.Len(t, done, 1)
	assert.Equal(t, 2, done[0].Attempt)

	test.FailCommits(countersigntest.NoFault, countersigntest.KilledBefore)
	_, err = reserve("5")
	require.NoError(t, err)
	_, err = reserve("6")
	require.ErrorIs(t, err, countersign.ErrClosed)
	db = test.Open()
	countersigntest.Jobs[invoice](t, db, "send-invoice", 5)
	_, err = dead.RecordOccurrences(t.Context(), occurrence.RecordOccurrences{Scope: countersign.DefaultScope(), Records: []occurrence.Record{{Trigger: "send-invoice", IdempotencyID: "7", Payload: []byte("{}")}}})
	require.ErrorIs(t, err, countersign.ErrClosed, "it stays dead")

	checkOutbox(t, db)
}

// Every assertion can expect nothing of a store that has never seen the name.
func expectNothing(t *testing.T, db store.Backend) {
	assert.Empty(t, countersigntest.Jobs[invoice](t, db, "send-invoice", 0))
	assert.Empty(t, countersigntest.Jobs[invoice](t, db, "send-invoice", 0, countersign.Application("shop")))
	assert.Empty(t, countersigntest.Outbox[invoice](t, db, "paid", 0))
	assert.Empty(t, countersigntest.Effects[invoice](t, db, "order", "paid", 0))
	assert.Empty(t, countersigntest.Effects[invoice](t, db, relay.OwnerOfKey("ada"), "paid", 0))
	assert.Empty(t, countersigntest.Events[invoice](t, db, eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "europe"}), "paid", 0))
	countersigntest.NoAnswer(t, db, "reserve", "1")
}

func TestEvents(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	ns := countersign.Namespace{EventStore: "shop", Name: "europe"}
	_, err := db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "paid", Schema: []byte("true")}}})
	require.NoError(t, err)
	_, err = eventlog.NewClient(db, eventlog.Log(ns)).Append(t.Context(), eventlog.Event{Type: "paid", Source: "order-42", Content: []byte(`{"Cents":5}`)})
	require.NoError(t, err)
	paid := countersigntest.Events[invoice](t, db, eventlog.Log(ns), "paid", 1)[0]
	assert.Equal(t, invoice{5}, paid.Content)
	assert.Equal(t, "order-42", paid.Source)
	assert.Equal(t, []byte(`{"Cents":5}`), countersigntest.Events[[]byte](t, db, eventlog.Log(ns), "paid", 1)[0].Content)
	assert.Equal(t, `countersigntest: 0 events of type "sent", want 1; there are 1 in all:
	paid of "order-42"`, failures(t, func(t testing.TB) { countersigntest.Events[invoice](t, db, eventlog.Log(ns), "sent", 1) }))
}

// Each assertion fails, and says why.
func TestFailures(t *testing.T) {
	test := countersigntest.Memory(t)
	db := test.Open()
	_, err := db.CreateOwner(t.Context(), durable.CreateOwner{Owner: "order", Mode: durable.EventHistory})
	require.NoError(t, err)
	require.NoError(t, db.InTx(t.Context(), func(ctx context.Context, tx *memory.Tx) error {
		return tx.Record(ctx, "send-invoice", "order-42", "text")
	}))
	_, err = once.Do(t.Context(), db, once.Message{Handler: "h", ID: "refused"}, func(context.Context, *memory.Tx) (int, error) { return 0, once.Refuse(errors.New("no stock")) })
	require.Error(t, err)
	closed := memory.New()
	require.NoError(t, closed.Close())
	log := eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "europe"})
	for want, f := range map[string]func(t testing.TB){
		"0 jobs of trigger \"send-receipt\", want 1; there are 1 in all:\n\tsend-invoice \"order-42\" (waiting)": func(t testing.TB) { countersigntest.Jobs[string](t, db, "send-receipt", 1) },
		`1 jobs of trigger "send-invoice", want 0`:                                                               func(t testing.TB) { countersigntest.Jobs[string](t, db, "send-invoice", 0) },
		`want 1; there is nothing at all`:                                                                        func(t testing.TB) { countersigntest.Jobs[string](t, db, "x", 1, countersign.Application("shop")) },
		`(waiting) does not fit int: json`:                                                                       func(t testing.TB) { countersigntest.Jobs[int](t, db, "send-invoice", 1) },
		`list the jobs: countersign: the store is`:                                                               func(t testing.TB) { countersigntest.Jobs[int](t, closed, "send-invoice", 1) },
		`0 pending effects of kind "mail" of own`:                                                                func(t testing.TB) { countersigntest.Effects[int](t, db, "order", "mail", 1) },
		`read the effects of owner "nobody"`:                                                                     func(t testing.TB) { countersigntest.Effects[int](t, closed, "nobody", "mail", 0) },
		`of owner "nobody", which does not exist, want 1`:                                                        func(t testing.TB) { countersigntest.Effects[int](t, db, "nobody", "mail", 1) },
		`was refused, want no answer: no stock`:                                                                  func(t testing.TB) { countersigntest.NoAnswer(t, db, "h", "refused") },
		`read the answer to message "2" of handle`:                                                               func(t testing.TB) { countersigntest.NoAnswer(t, closed, "h", "2") },
		`list the outbox messages: countersign: t`:                                                               func(t testing.TB) { countersigntest.Outbox[int](t, closed, "paid", 0) },
		`read the events: countersign: the store`:                                                                func(t testing.TB) { countersigntest.Events[int](t, closed, log, "paid", 0) },
		`message "1" of handler "h" has no answer`:                                                               func(t testing.TB) { countersigntest.Answer[int](t, db, "h", "1") },
		`"refused" of handler "h" was refused: no`:                                                               func(t testing.TB) { countersigntest.Answer[int](t, db, "h", "refused") },
		`read the answer to message "1" of handle`:                                                               func(t testing.TB) { countersigntest.Answer[int](t, closed, "h", "1") },
		`run the jobs that are due: countersign: `:                                                               func(t testing.TB) { countersigntest.Work(t, nil) },
		`too few commits: 2 faults of FailCommits`: func(t testing.TB) {
			countersigntest.Memory(t).FailCommits(countersigntest.NoFault, countersigntest.LostReply)
		},
		`the function that opens the store is nil`: func(t testing.TB) { countersigntest.New[*memory.Store](t, nil) },
		`open the store: no disk`: func(t testing.TB) {
			countersigntest.New(t, func(context.Context, countersigntest.Options) (*memory.Store, error) {
				return nil, errors.New("no disk")
			}).Open()
		},
		`close the store: no disk`: func(t testing.TB) {
			countersigntest.New(t, func(context.Context, countersigntest.Options) (stuck, error) { return stuck{}, nil }).Open()
		},
	} {
		assert.Contains(t, failures(t, f), want)
	}
}

type stuck struct{}

func (stuck) Close() error { return errors.New("no disk") }
