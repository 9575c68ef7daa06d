package simulation

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/trigger"
)

// hasNewJobs reports whether the history is that of the table new_jobs. It has nothing else.
func (w *world) hasNewJobs() bool {
	return isSeedOfNewJobs(w.seed) && (w.fault == none || w.fault == keepsNewJobs || w.fault == reordersNewJobs)
}

func isSeedOfNewJobs(seed uint64) bool { return seed%32 == 14 && seed%serviceEvery != 0 }

const (
	rowPrograms     = 3
	rowTransactions = 4 // of each program
	rowTakers       = 3
	rowsAtOnce      = 3 // that a taker reads here, so that it divides the rows of a transaction

	checkedKind = "checked" // has a schema
	unknownKind = "unknown" // the takers register it
)

// rowBooks are kept outside of the store. A row is named by its number, which is also its payload.
type rowBooks struct {
	*world

	booksMu    sync.Mutex
	lastNumber int64
	committed  []int64
	before     map[int64]int64 // the row before each one in its transaction, among those that become jobs
	isHandled  map[int64]bool
}

// isRefused reports whether a row breaks the schema of its kind.
func isRefused(number int64) bool { return number%5 == 0 }

// runNewJobs lets programs insert rows without ids, and commit them late, while workers take them.
func (w *world) runNewJobs(ctx context.Context) {
	ctx, w.giveUp = context.WithCancel(ctx)
	b := &rowBooks{world: w, before: map[int64]int64{}, isHandled: map[int64]bool{}}
	checked := trigger.Trigger{ID: checkedKind, Schema: []byte(`{"not": {"multipleOf": 5}}`)}
	if _, err := w.db.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: shop.EventStore, Triggers: []trigger.Trigger{checked}}); err != nil {
		w.fail("%v", err)
	}
	var takers, programs sync.WaitGroup
	for range rowTakers {
		takers.Go(func() {
			for ctx.Err() == nil {
				b.take(ctx)
			}
		})
	}
	for program := range rowPrograms {
		programs.Go(func() {
			for n := range rowTransactions {
				b.insert(ctx, fmt.Sprint("transaction ", program, ".", n))
			}
		})
	}
	programs.Wait()
	time.Sleep(2 * pause)
	w.calm.Store(true)
	for i := 0; i < 40 && !b.isDone(); i++ {
		time.Sleep(pause)
	}
	time.Sleep(2 * pause) // for a taker that is paused
	w.giveUp()
	takers.Wait()
	time.Sleep(2 * pause) // groups without their callers go on
	b.checkStore(context.WithoutCancel(ctx))
}

// insert is one transaction. As on Postgres, its rows get their numbers one by one, long before they commit.
func (b *rowBooks) insert(ctx context.Context, name string) {
	var rows []backendtest.NewJobRow
	var numbers []int64
	kind := []string{checkedKind, unknownKind}[b.roll(name, 2)]
	for range 1 + b.roll(name, 2*rowsAtOnce) {
		time.Sleep(time.Duration(1 + b.roll(name, int(pause/10))))
		b.booksMu.Lock()
		b.lastNumber++
		number := b.lastNumber
		b.booksMu.Unlock()
		row := backendtest.NewJobRow{"number": number, "kind": kind, "payload": fmt.Sprint(number), "order_key": name, "event_store": shop.EventStore, "tenant": shop.Name}
		if isRefused(number) {
			row["kind"] = checkedKind
		}
		rows = append(rows, row)
		numbers = append(numbers, number)
	}
	if b.roll(name, 6) == 0 {
		b.show("%s rolls back the rows %v", name, numbers)
		return
	}
	b.show("%s commits the rows %v", name, numbers)
	b.noteCommit(numbers)
	err := engine.DriverOf(b.db.Store).Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
		return tx.Write(ctx, backendtest.InsertNewJobs(time.Now(), rows...))
	})
	if err != nil {
		b.fail("%v", err)
	}
}

func (b *rowBooks) noteCommit(numbers []int64) {
	b.booksMu.Lock()
	defer b.booksMu.Unlock()
	b.committed = append(b.committed, numbers...)
	good := slices.DeleteFunc(slices.Clone(numbers), isRefused)
	for i := 1; i < len(good); i++ {
		b.before[good[i]] = good[i-1]
	}
}

// take is the life of a process with a worker.
func (b *rowBooks) take(ctx context.Context) {
	p := b.newProcess("taker")
	options := occurrence.WorkerOptions{ID: p.name, TakeNewJobs: true, Concurrency: 4, Lease: lease, StopTimeout: time.Millisecond, Logger: silent}
	worker := occurrence.NewWorker(p, shop.Scope(), options)
	for _, kind := range []string{checkedKind, unknownKind} {
		occurrence.Define[int64](kind, occurrence.JobOptions{Attempts: 1000}).Handle(worker, b.handle)
	}
	_ = worker.Run(b.named(ctx, p.name))
}

func (b *rowBooks) handle(_ context.Context, number int64, _ occurrence.Claimed) error {
	b.booksMu.Lock()
	defer b.booksMu.Unlock()
	if before := b.before[number]; before != 0 && !b.isHandled[before] {
		b.fail("the job of row %d runs before that of row %d", number, before)
	}
	b.isHandled[number] = true
	return nil
}

func (b *rowBooks) isDone() bool {
	b.booksMu.Lock()
	defer b.booksMu.Unlock()
	return !slices.ContainsFunc(b.committed, func(number int64) bool { return !isRefused(number) && !b.isHandled[number] })
}

// checkStore fails unless each committed row is exactly one job or letter.
func (b *rowBooks) checkStore(ctx context.Context) {
	if !b.isDone() {
		b.fail("long after the last fault, the job of a row has not run")
	}
	page, err := b.db.ListOccurrences(ctx, occurrence.ListOccurrences{Scope: shop.Scope(), Limit: occurrence.MaxPageLimit})
	if err != nil {
		b.fail("%v", err)
	}
	letters, _, err := port.Of(b.db).Letters().ListLetters(ctx, deadletter.Page{Limit: occurrence.MaxPageLimit})
	if err != nil {
		b.fail("%v", err)
	}
	var found, wanted []string
	for _, job := range page.Occurrences {
		found = append(found, "job "+string(job.Payload))
	}
	for _, letter := range letters {
		found = append(found, "letter "+letter.Delivery)
	}
	for _, number := range b.committed {
		wanted = append(wanted, map[bool]string{false: "job ", true: "letter "}[isRefused(number)]+strconv.FormatInt(number, 10))
	}
	slices.Sort(found)
	slices.Sort(wanted)
	if !slices.Equal(found, wanted) {
		b.fail("the rows have become %q, and not %q", found, wanted)
	}
	if violations, err := storeadmin.Verify(ctx, b.db.Store, nil); err != nil || len(violations) > 0 {
		b.fail("verify: %+v, %v", violations, err)
	}
}

// narrowNewJobs leaves the first [rowsAtOnce] rows of a read of new_jobs.
func narrowNewJobs(r *driver.Read, f fault) {
	rows := slices.Collect(slices.Chunk(r.Found.Values, max(r.Found.Width, 1)))
	if f == reordersNewJobs {
		slices.Reverse(rows)
	}
	r.Found.Values = slices.Concat(rows[:min(len(rows), rowsAtOnce)]...)
}
