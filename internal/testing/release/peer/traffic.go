package peer

// This file is also compiled inside releases, so it uses only what those have.

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
)

// The verbs of [Traffic]. It needs [Prepare], and starts only once.
const (
	StartTraffic Verb = "traffic-start" // takes the path of the book
	AwaitTraffic Verb = "traffic-await" // returns when each writer's next transactions have been worked off, or after a failure
	StopTraffic  Verb = "traffic-stop"  // returns any failure
)

// The events in a book.
const (
	Committed = "committed"
	Worked    = "worked"
	Published = "published"
)

const (
	trafficWriters = 4
	maxUnfinished  = 4 // transactions of one writer, so that no backlog grows on a slow machine
	bookPoll       = 5 * time.Millisecond
)

// Traffic is a running service. Its writers commit a job and an outbox message in each transaction, half of them in the
// opposite order. A worker and a relay finish them.
//
// Several processes can run it on one store. They then write to the same keys, and finish each other's work. All append
// to one file, the book, which has a line "EVENT ID PROCESS" for each event. An id is "KEY/PROCESS/NUMBER".
type Traffic struct {
	DB   store.Backend
	Name string // unique among the processes of a book

	stop      context.CancelFunc
	running   sync.WaitGroup
	log       bytes.Buffer                 // read only after the runners have stopped
	committed [trafficWriters]atomic.Int64 // by writer
	book      *os.File

	mu        sync.Mutex
	bookRead  int64           // how many bytes of the book are in isBooked
	isBooked  map[string]bool // by "EVENT ID"
	isStopped bool
	err       error
}

// Do returns no ids.
func (t *Traffic) Do(ctx context.Context, verb Verb, args ...string) ([]string, error) {
	switch verb {
	case StartTraffic:
		return nil, t.start(ctx, args[0])
	case AwaitTraffic:
		t.await()
	case StopTraffic:
		t.stopOnce()
	default:
		return nil, errors.ErrUnsupported
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return nil, t.err
}

// await waits for one transaction of each writer that begins after the call.
func (t *Traffic) await() {
	var goals [trafficWriters]string
	for writer := range goals {
		goals[writer] = t.idOf(writer, t.committed[writer].Load()+1)
	}
	for _, id := range goals {
		t.waitUntilFinished(id)
	}
}

func (t *Traffic) idOf(writer int, n int64) string {
	return fmt.Sprint("writer-", writer, "/", t.Name, "/", n)
}

func (t *Traffic) start(ctx context.Context, book string) (err error) {
	t.book, err = os.OpenFile(book, os.O_CREATE|os.O_APPEND|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	t.isBooked = map[string]bool{}
	for writer := range trafficWriters {
		t.running.Go(func() { t.fail(t.write(ctx, writer)) })
	}

	logger := slog.New(slog.NewTextHandler(&t.log, nil))
	worker := occurrence.NewWorker(t.DB, Backlog(EventStore).Scope(), occurrence.WorkerOptions{Lease: occurrence.MaxLease, Logger: logger})
	occurrence.Handle(worker, triggerID, func(_ context.Context, id string, _ occurrence.Claimed) error {
		return t.enter(Worked, id)
	})
	publish := relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
		return t.enter(Published, string(p.Effect.Payload.Bytes))
	})
	outbox := relay.New(t.DB, publish, relay.Options{Kinds: []string{EventStore}, Lease: relay.MaxLease, Logger: logger})
	untilStopped, stop := context.WithCancel(ctx)
	t.stop = stop
	for _, run := range []func(context.Context) error{worker.Run, outbox.Run} {
		t.running.Go(func() {
			if err := run(untilStopped); !errors.Is(err, context.Canceled) {
				t.fail(err)
			}
		})
	}
	return nil
}

func (t *Traffic) stopOnce() {
	t.mu.Lock()
	wasStopped := t.isStopped || t.stop == nil
	t.isStopped = true
	t.mu.Unlock()
	if wasStopped {
		return
	}
	t.stop()
	t.running.Wait()
	t.fail(t.book.Close())
	if log := t.log.String(); strings.Contains(log, "deadlock") || strings.Contains(log, "level=ERROR") {
		t.fail(errors.New(log))
	}
}

// write uses the queue and the outbox key of a writer. All processes lock those in one order, so they can't deadlock.
func (t *Traffic) write(ctx context.Context, writer int) error {
	verbs := []Verb{Send, Record}
	if writer%2 == 0 {
		slices.Reverse(verbs)
	}
	for n := int64(0); n < maxUnfinished || t.waitUntilFinished(t.idOf(writer, n-maxUnfinished)); n++ {
		id := t.idOf(writer, n)
		err := t.transact(ctx, func(ctx context.Context, tx store.Backend) error {
			for _, verb := range verbs {
				if _, err := (Worker{DB: tx}).Do(ctx, verb, id); err != nil {
					return err
				}
			}
			return nil
		})
		if err == nil {
			err = t.enter(Committed, id)
		}
		if err != nil {
			return fmt.Errorf("transaction %s: %w", id, err)
		}
		t.committed[writer].Add(1)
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

// enter appends a line to the book with one write, so that the lines of several processes don't mix.
func (t *Traffic) enter(event, id string) error {
	_, err := fmt.Fprintln(t.book, event, id, t.Name)
	return err
}

// waitUntilFinished waits until any processes have finished the job and the message of an id. It returns false if the
// traffic stops or fails first.
func (t *Traffic) waitUntilFinished(id string) bool {
	for ; ; time.Sleep(bookPoll) {
		if isFinished, isRunning := t.lookUp(id); isFinished || !isRunning {
			return isRunning
		}
	}
}

func (t *Traffic) lookUp(id string) (isFinished, isRunning bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.isStopped || t.err != nil {
		return false, false
	}
	lines := bufio.NewReader(io.NewSectionReader(t.book, t.bookRead, 1<<30))
	for {
		line, err := lines.ReadString('\n')
		if err != nil {
			if !errors.Is(err, io.EOF) {
				t.err = err
			}
			return t.isBooked[Worked+" "+id] && t.isBooked[Published+" "+id], t.err == nil
		}
		t.bookRead += int64(len(line))
		t.isBooked[line[:strings.LastIndexByte(line, ' ')]] = true
	}
}

func (t *Traffic) fail(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.err = errors.Join(t.err, err)
}
