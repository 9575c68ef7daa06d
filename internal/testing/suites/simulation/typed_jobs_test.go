package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
)

const (
	editsPerProcess = 3
	reindexEvery    = 200 * time.Millisecond // at most
)

var (
	typedQueue = countersign.Application("typed")
	reindex    = occurrence.Define[string]("reindex", occurrence.JobOptions{Attempts: 1000, RateLimit: occurrence.RateLimit{Count: 1, Period: reindexEvery}})
	doomed     = occurrence.Define[string]("doomed", occurrence.JobOptions{Attempts: 2, CloseAfterGiveUp: true})
	documents  = []string{"unique", "debounced"}
)

// A searchIndex is the part of a history with typed jobs. Each edit of a document asks for a job with the document's unique key,
// and the last job must see the last edit. Each process also records a job that fails, and is compensated for.
type searchIndex struct {
	mu          sync.Mutex
	edits       [processes]int // that each process knows to be committed
	versions    map[string]int
	indexed     map[string]int
	compensated map[string]int
	epochs      map[string]uint64         // of the jobs, as they were committed last
	attempts    map[string]int            // of the jobs, as their last claims have left them
	begun       map[occurrence.Lease]bool // the claims whose function has begun
	lastClaim   time.Time
}

func (w *world) hasTypedJobs() bool { return w.seed%8 == 1 && !w.serves() }

func newSearchIndex() *searchIndex {
	return &searchIndex{
		versions: map[string]int{}, indexed: map[string]int{}, compensated: map[string]int{}, epochs: map[string]uint64{},
		attempts: map[string]int{}, begun: map[occurrence.Lease]bool{},
	}
}

func (x *searchIndex) change(f func()) {
	x.mu.Lock()
	defer x.mu.Unlock()
	f()
}

// runTypedJobs starts the editor of a process, and in two processes a worker.
func (w *world) runTypedJobs(ctx context.Context, wg *sync.WaitGroup, p *process, number int) {
	editing := w.named(ctx, p.name+" editor")
	wg.Go(func() { w.edit(editing, p, number) })
	if number < 2 {
		return
	}
	x := w.index
	worker := occurrence.NewWorker(p, typedQueue, occurrence.WorkerOptions{ID: p.name, Concurrency: 2, Lease: lease, StopTimeout: time.Millisecond, Logger: silent})
	occurrence.HandleTx(reindex, worker, p, func(_ context.Context, tx *userTx, document string, job occurrence.Claimed) error {
		x.change(func() { x.begun[occurrence.Lease{ID: job.ID, Epoch: job.Epoch}] = true })
		tx.write(func() { x.change(func() { x.indexed[document] = x.versions[document] }) })
		return nil
	})
	doomed.Handle(worker, func(context.Context, string, occurrence.Claimed) error { return errors.New("it always fails") })
	doomed.OnGiveUp(worker, func(ctx context.Context, id string, job occurrence.Claimed, _ occurrence.Occurrence) error {
		return p.InTx(ctx, func(ctx context.Context, tx *userTx) error {
			tx.write(func() { x.change(func() { x.compensated[id]++ }) })
			return job.Complete(ctx, tx)
		})
	})
	working := w.named(ctx, p.name+" typed worker")
	wg.Go(func() { _ = worker.Run(working) })
}

func (w *world) edit(ctx context.Context, p *process, number int) {
	x := w.index
	for ctx.Err() == nil && !p.network.isDead() {
		var done int
		x.change(func() { done = x.edits[number] })
		if done == editsPerProcess {
			return
		}
		time.Sleep(time.Duration(w.roll(p.name+" editor", int(2*reindexEvery))))
		document := documents[(number+done)%len(documents)]
		err := p.InTx(ctx, func(ctx context.Context, tx *userTx) error {
			tx.write(func() { x.change(func() { x.versions[document]++ }) })
			id := fmt.Sprint(number)
			if _, err := doomed.Record(ctx, tx, id, &occurrence.RecordOptions{Scope: typedQueue, ID: id}); err != nil {
				return err
			}
			_, err := reindex.Record(ctx, tx, document, &occurrence.RecordOptions{Scope: typedQueue, UniqueKey: document, Replace: document == "debounced", Delay: reindexEvery})
			return err
		})
		if err == nil {
			x.change(func() { x.edits[number]++ })
		}
	}
}

// checkTypedJobs is called after each commit that writes jobs.
func (w *world) checkTypedJobs() {
	page, err := w.db.ListOccurrences(context.Background(), occurrence.ListOccurrences{Scope: typedQueue, Trigger: reindex.Trigger()})
	if err != nil {
		w.fail("%v", err)
	}
	x := w.index
	x.mu.Lock()
	defer x.mu.Unlock()
	waiting := map[string]bool{}
	for _, job := range page.Occurrences {
		if job.State == occurrence.Waiting && job.Epoch == 0 {
			if waiting[job.UniqueKey] {
				w.fail("two jobs wait with the unique key %q", job.UniqueKey)
			}
			waiting[job.UniqueKey] = true
		}
		if job.Epoch == x.epochs[job.ID] {
			hasFailed := job.State == occurrence.Waiting && job.Epoch > 0 && job.Attempt == x.attempts[job.ID]
			if hasFailed && !x.begun[occurrence.Lease{ID: job.ID, Epoch: job.Epoch}] {
				w.fail("a job has lost an attempt whose function never began: %s", job.LastError)
			}
			continue
		}
		x.attempts[job.ID] = job.Attempt
		x.epochs[job.ID] = job.Epoch
		now := w.clock().Now().Truncate(time.Microsecond)
		if now.Sub(x.lastClaim) < reindexEvery {
			w.fail("the rate limit was not kept: two jobs began within %v", now.Sub(x.lastClaim))
		}
		x.lastClaim = now
	}
}

// unfinishedTypedJobs says what is still to do or has gone wrong, or returns "".
func (w *world) unfinishedTypedJobs(ctx context.Context) string {
	if status, err := w.db.ReadQueue(ctx, typedQueue); err != nil || slices.ContainsFunc(status, hasWork) {
		return "typed jobs are waiting"
	}
	x := w.index
	x.mu.Lock()
	defer x.mu.Unlock()
	for number, done := range x.edits {
		if done < editsPerProcess {
			return "documents are being edited"
		}
		if n := x.compensated[fmt.Sprint(number)]; n != 1 {
			return fmt.Sprintf("a quarantined job was compensated for %d times", n)
		}
		if job, err := doomed.Ref(fmt.Sprint(number)).In(typedQueue).Read(ctx, w.db); err != nil || job.State != occurrence.Cancelled {
			return fmt.Sprintf("a compensated job is %s, and not closed: %v", job.State, err)
		}
	}
	for _, document := range documents {
		if x.indexed[document] != x.versions[document] {
			return fmt.Sprintf("document %q has version %d, and the index has %d", document, x.versions[document], x.indexed[document])
		}
	}
	return ""
}
