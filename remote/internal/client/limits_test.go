package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"regexp"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
)

var (
	provider = occurrence.NewLimit("provider", occurrence.LimitOptions{Concurrency: 2})
	endpoint = occurrence.NewLimit("endpoint", occurrence.LimitOptions{Concurrency: 1, PerKey: true})
	mail     = occurrence.Define[int]("mail", occurrence.JobOptions{Limits: []*occurrence.Limit{provider}})
	webhook  = occurrence.Define[int]("webhook", occurrence.JobOptions{Limits: []*occurrence.Limit{endpoint}})

	// plainMail is mail before it got its limit, or after it has lost it.
	plainMail = occurrence.Define[int]("mail", occurrence.JobOptions{})
)

func (w *world) recordMails(n int) {
	for i := range n {
		w.record(mail, fmt.Sprint(i))
	}
}

// define lets a worker that has the database store the limits of a kind. It works in a queue without jobs.
func (w *world) define(job *occurrence.Job[int]) {
	worker := occurrence.NewWorker(w.db, countersign.Application("default"), occurrence.WorkerOptions{Logger: quiet})
	job.Handle(worker, func(context.Context, int, occurrence.Claimed) error { return nil })
	_, err := worker.RunDue(w.t.Context())
	require.NoError(w.t, err)
}

func (w *world) tenantClient() *remote.Client {
	o := w.options
	o.Token = tenantToken
	return w.newClient(&http.Client{Transport: w.transport()}, address, o)
}

// A gate is a handler that waits until it is let through.
type gate struct {
	begun atomic.Int64
	open  chan struct{}
}

func newGate() *gate { return &gate{open: make(chan struct{})} }

func (g *gate) handle(ctx context.Context, _ occurrence.Claimed) error {
	g.begun.Add(1)
	select {
	case <-g.open:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func TestRemoteAndEmbeddedWorkersShareALimit(t *testing.T) {
	inWorlds(t, func(t *testing.T, w *world) {
		w.recordMails(6)
		g := newGate()
		for _, q := range []occurrence.Queue{w.client, w.tenantClient(), w.db} {
			w.work(q, mail, g.handle)
		}
		for begun := 2; begun <= 6; begun++ {
			pass(time.Second)
			require.EqualValues(t, begun, g.begun.Load())
			g.open <- struct{}{}
		}
		close(g.open)
	})
}

func TestWorkerRemovesALimitOnlyWithTheWholeEventStore(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.define(mail)
		w.recordMails(4)
		g := newGate()
		defer close(g.open)
		w.work(w.tenantClient(), plainMail, g.handle)
		pass(2 * time.Minute)
		require.EqualValues(t, 2, g.begun.Load())
		w.work(w.client, plainMail, g.handle)
		pass(time.Second)
		assert.EqualValues(t, 4, g.begun.Load())
	})
}

func TestOldCodeDoesNotLiftALimitAtAnotherServer(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		g := newGate()
		defer close(g.open)
		w.work(w.client, plainMail, g.handle)
		pass(30 * time.Second)
		w.work(w.db, mail, g.handle)

		next := w.serve(engine.New(engine.DriverOf(w.db.Store), engine.Options{BusyTimeout: time.Minute})) // it shares no memory with the first one
		w.net.target.Store(next.listener)
		w.net.reset()
		pass(3 * time.Second)
		require.Positive(t, next.count("ClaimOccurrences"))
		w.recordMails(4)
		pass(2 * time.Minute)
		assert.EqualValues(t, 2, g.begun.Load())
	})
}

func TestTenantsWorkerEndsIfItsLimitIsNotStored(t *testing.T) {
	inWorlds(t, func(t *testing.T, w *world) {
		w.recordMails(1)
		err := w.work(w.tenantClient(), mail, succeed)()
		denied, ok := errors.AsType[*remote.DeniedError](err)
		require.True(t, ok, "%v", err)
		assert.Equal(t, &remote.DeniedError{Caller: "tenant", Scope: countersign.Scope{EventStore: "default"}, Limit: "provider"}, denied)
		assert.ErrorContains(t, err, `needs the scope of all of event store "default" to define or pause the limit "provider"`)
		assert.Zero(t, w.read(mail, "0").Epoch)
	})
}

func TestThrottledAndConfigureReachOneKey(t *testing.T) {
	inWorlds(t, func(t *testing.T, w *world) {
		paid := occurrence.ConfigureLimitKey{Key: "paid", Concurrency: 2}
		require.ErrorAs(t, endpoint.Configure(t.Context(), w.tenantClient(), paid), new(*remote.DeniedError))
		require.NoError(t, endpoint.Configure(t.Context(), w.client, paid))
		for _, key := range []string{"busy", "busy", "paid", "paid", "paid"} {
			_, err := webhook.Record(t.Context(), w.client, 1, &occurrence.RecordOptions{LimitKey: key})
			require.NoError(t, err)
		}
		var throttled atomic.Int64
		g := newGate()
		defer close(g.open)
		w.work(w.client, webhook, func(ctx context.Context, job occurrence.Claimed) error {
			if job.LimitKey == "busy" {
				throttled.Add(1)
				return endpoint.Throttled(time.Minute, errors.New("429"))
			}
			return g.handle(ctx, job)
		})
		pass(59 * time.Second)
		assert.EqualValues(t, 1, throttled.Load())
		assert.EqualValues(t, 2, g.begun.Load())
		pass(2 * time.Second)
		assert.EqualValues(t, 2, throttled.Load())
	})
}

// requireOnlyPostponed lets a worker throttle the provider through q, which is refused. A typed one lists the limit.
func (w *world) requireOnlyPostponed(q occurrence.Queue, isTyped bool, refusal string) {
	w.recordMails(1)
	var log bytes.Buffer
	worker := occurrence.NewWorker(q, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	throttled := provider.Throttled(time.Hour, errors.New("429"))
	if isTyped {
		mail.Handle(worker, func(context.Context, int, occurrence.Claimed) error { return throttled })
	} else {
		worker.Handle("mail", func(context.Context, occurrence.Claimed) error { return throttled })
	}
	_, err := worker.RunDue(w.t.Context())
	require.NoError(w.t, err)
	job := w.read(mail, "0")
	assert.Equal(w.t, occurrence.Waiting, job.State)
	assert.Zero(w.t, job.Attempt)
	assert.WithinDuration(w.t, time.Now().Add(time.Hour), job.DueAt, time.Minute)
	assert.Regexp(w.t, "a limit could not be paused.*"+refusal, log.String())
}

func TestRefusedThrottleStillPostponesItsJob(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.define(mail)
		w.requireOnlyPostponed(w.tenantClient(), true, "needs the scope")
		w.record(mail, "next")
		w.work(w.db, mail, succeed)
		assert.Equal(t, occurrence.Completed, w.read(mail, "next").State)
	})
}

// withOlderServer runs a test against a server that refuses the fields of named limits as 1d212f7b does: first alone, and then behind
// a balancer whose other server advertises them.
func withOlderServer(t *testing.T, test func(t *testing.T, w *world, refusals *atomic.Int64, isAdvertised bool)) {
	newField := regexp.MustCompile(`"(limits|hasBegun|limitKey|throttles)"`)
	for _, isAdvertised := range []bool{false, true} {
		t.Run(fmt.Sprint("advertised=", isAdvertised), func(t *testing.T) {
			inWorldWith(t, remote.ClientOptions{JSON: true}, func(t *testing.T, w *world) {
				if !isAdvertised {
					w.server.intercept("ReadCapabilities", invent(`{"capabilities": ["occurrences", "attendance"]}`))
				}
				var refusals atomic.Int64
				refuse := func(rw http.ResponseWriter, r *http.Request, next http.Handler) {
					body, _ := io.ReadAll(r.Body)
					r.Body = io.NopCloser(bytes.NewReader(body))
					if !newField.Match(body) {
						next.ServeHTTP(rw, r)
						return
					}
					refusals.Add(1)
					wire.WriteError(rw, r, &countersign.MalformedError{Field: "field", Reason: "is unknown to this server: correct it, leave it out, or upgrade the server"})
				}
				for _, call := range []string{"ClaimOccurrences", "RecordOccurrences", "ReleaseOccurrence"} {
					w.server.intercept(call, refuse)
				}
				test(t, w, &refusals, isAdvertised)
			})
		})
	}
}

func TestOlderServerServesWhoeverUsesNoLimits(t *testing.T) {
	withOlderServer(t, func(t *testing.T, w *world, refusals *atomic.Int64, isAdvertised bool) {
		w.work(w.client, plainMail, succeed)
		for _, id := range []string{"1", "2"} {
			_, err := plainMail.Record(t.Context(), w.client, 1, &occurrence.RecordOptions{ID: id})
			require.NoError(t, err)
			pass(time.Second)
			assert.Equal(t, occurrence.Completed, w.read(plainMail, id).State)
		}
		assert.Equal(t, isAdvertised, refusals.Load() > 0)
		assert.Equal(t, 1, w.server.count("ReadCapabilities"))
	})
}

func TestOlderServerIsAClearErrorForLimits(t *testing.T) {
	withOlderServer(t, func(t *testing.T, w *world, _ *atomic.Int64, isAdvertised bool) {
		w.recordMails(1)
		_, recordErr := webhook.Record(t.Context(), w.client, 1, &occurrence.RecordOptions{LimitKey: "a"})
		for _, err := range []error{recordErr, w.work(w.client, mail, succeed)()} {
			assert.ErrorAs(t, err, new(*store.UnsupportedError))
			assert.ErrorContains(t, err, "upgrade all servers")
		}
		assert.Zero(t, w.read(mail, "0").Epoch)
		w.requireOnlyPostponed(w.client, false, "upgrade all servers")

		offered, err := w.client.Capabilities(t.Context())
		require.NoError(t, err)
		assert.Equal(t, isAdvertised, offered.Limits)
		if !isAdvertised {
			assert.ErrorIs(t, endpoint.Configure(t.Context(), w.client, occurrence.ConfigureLimitKey{Key: "a"}), errors.ErrUnsupported)
		}
	})
}
