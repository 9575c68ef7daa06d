package peer

// This file is also compiled inside the newest release, so it uses only what that has.

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
)

// The verbs of [Traffic]. It needs [Prepare].
const (
	StartTraffic Verb = "traffic-start"
	AwaitTraffic Verb = "traffic-await" // returns when each writer's next transactions have been worked off, or after a failure
	StopTraffic  Verb = "traffic-stop"  // returns "committed ID", "worked ID" and "published ID" for all that has happened, and any failure
)

const (
	trafficWriters = 4
	maxUnfinished  = 8 // jobs and messages of one writer, so that no backlog grows on a slow machine
)

// Traffic is a running service. Its writers commit a job and an outbox message in each transaction, half of them in the opposite
// order. A worker and a relay finish them.
type Traffic struct {
	DB store.Backend

	stop    context.CancelFunc
	running sync.WaitGroup
	log     bytes.Buffer // read only after the runners have stopped

	mu        sync.Mutex
	changed   *sync.Cond
	events    []string
	finished  map[string]int // jobs and messages, by writer
	isStopped bool
	err       error
}

// Do takes no ids.
func (t *Traffic) Do(ctx context.Context, verb Verb, _ ...string) ([]string, error) {
	switch verb {
	case StartTraffic:
		t.start(ctx)
		return nil, nil
	case AwaitTraffic:
		return nil, t.await()
	case StopTraffic:
		t.update(func() { t.isStopped = true })
		t.stop()
		t.running.Wait()
		if log := t.log.String(); strings.Contains(log, "deadlock") || strings.Contains(log, "level=ERROR") {
			t.fail(errors.New(log))
		}
		return t.events, t.err
	}
	return nil, errors.ErrUnsupported
}

func writerName(n int) string { return fmt.Sprint("writer-", n) }

func (t *Traffic) start(ctx context.Context) {
	t.changed = sync.NewCond(&t.mu)
	t.finished = map[string]int{}
	for n := range trafficWriters {
		t.running.Go(func() { t.fail(t.write(ctx, writerName(n), n%2 == 0)) })
	}

	logger := slog.New(slog.NewTextHandler(&t.log, nil))
	worker := occurrence.NewWorker(t.DB, Backlog(EventStore).Scope(), occurrence.WorkerOptions{Lease: occurrence.MaxLease, Logger: logger})
	occurrence.Handle(worker, triggerID, func(_ context.Context, id string, _ occurrence.Claimed) error {
		t.finish("worked", id)
		return nil
	})
	publish := relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
		t.finish("published", string(p.Effect.Payload.Bytes))
		return nil
	})
	outbox := relay.New(t.DB, publish, relay.Options{Lease: relay.MaxLease, Logger: logger})
	untilStopped, stop := context.WithCancel(ctx)
	t.stop = stop
	for _, run := range []func(context.Context) error{worker.Run, outbox.Run} {
		t.running.Go(func() {
			if err := run(untilStopped); !errors.Is(err, context.Canceled) {
				t.fail(err)
			}
		})
	}
}

// write uses a queue and an outbox key of its own, so that writers can't deadlock with each other.
func (t *Traffic) write(ctx context.Context, writer string, isJobFirst bool) error {
	for n := 0; t.waitUntilFinished(writer, 2*n-maxUnfinished); n++ {
		id := fmt.Sprint(writer, "/", n)
		verbs := []Verb{Send, Record}
		if isJobFirst {
			slices.Reverse(verbs)
		}
		err := t.transact(ctx, func(ctx context.Context, tx store.Backend) error {
			for _, verb := range verbs {
				if _, err := (Worker{DB: tx}).Do(ctx, verb, id); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return fmt.Errorf("transaction %s: %w", id, err)
		}
		t.update(func() { t.events = append(t.events, "committed "+id) })
	}
	return nil
}

// transact uses the application's own transaction on Postgres, where a retry by the library would hide a deadlock.
func (t *Traffic) transact(ctx context.Context, body func(context.Context, store.Backend) error) error {
	if db, ok := t.DB.(*postgres.Store); ok {
		return pgx.BeginFunc(ctx, db.Pool(), func(tx pgx.Tx) error { return body(ctx, db.Tx(tx)) })
	}
	return store.Atomically(ctx, t.DB, body)
}

func (t *Traffic) await() error {
	goals := map[string]int{}
	t.update(func() {
		for n := range trafficWriters {
			goals[writerName(n)] = t.finished[writerName(n)] + 2*maxUnfinished
		}
	})
	for writer, goal := range goals {
		t.waitUntilFinished(writer, goal)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.err
}

// waitUntilFinished returns false if the traffic stops or fails first.
func (t *Traffic) waitUntilFinished(writer string, count int) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for !t.isStopped && t.err == nil {
		if t.finished[writer] >= count {
			return true
		}
		t.changed.Wait()
	}
	return false
}

func (t *Traffic) finish(how, id string) {
	t.update(func() {
		t.events = append(t.events, how+" "+id)
		t.finished[namespaceOf(id).Name]++
	})
}

func (t *Traffic) fail(err error) {
	t.update(func() { t.err = errors.Join(t.err, err) })
}

func (t *Traffic) update(change func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	change()
	t.changed.Broadcast()
}
