package simulation

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/storeadmin"
)

// hasPauses reports whether the history is that of a pause for all tenants. It has nothing else.
func (w *world) hasPauses() bool {
	return isSeedOfPauses(w.seed) && (w.fault == none || w.fault == forgetsPause)
}

func isSeedOfPauses(seed uint64) bool { return seed%32 == 30 && seed%serviceEvery != 0 }

const (
	firstTenant     = "first"     // has had the kind before the pause
	returningTenant = "returning" // is erased during the pause, and then comes back
	arrivingTenants = 8           // get their first job at any time
)

var invoiceOfTenant = occurrence.Define[tenantSale]("invoice", occurrence.JobOptions{Attempts: 1000})

// pauseBooks are kept outside of the store.
type pauseBooks struct {
	*world

	booksMu  sync.Mutex
	isPaused bool                // from the answer to the pause until the first attempt to resume
	isHeld   map[tenantSale]bool // has each job that must run. True if it was enqueued during the pause
	hasRun   map[tenantSale]bool
}

// runPauses pauses a job kind for all tenants and resumes it, while new tenants keep getting their first job.
func (w *world) runPauses(ctx context.Context) {
	ctx, w.giveUp = context.WithCancel(ctx)
	b := &pauseBooks{world: w, isHeld: map[tenantSale]bool{}, hasRun: map[tenantSale]bool{}}
	for _, tenant := range []string{firstTenant, returningTenant} {
		sale := tenantSale{Tenant: tenant}
		if _, err := invoiceOfTenant.Record(ctx, w.db, sale, sale.inQueue()); err != nil {
			w.fail("%v", err)
		}
	}
	var workers, arrivals sync.WaitGroup
	for range 2 {
		workers.Go(func() {
			for ctx.Err() == nil {
				b.work(ctx)
			}
		})
	}
	for n := range arrivingTenants {
		arrivals.Go(func() {
			tenant := fmt.Sprint("tenant-", n)
			time.Sleep(time.Duration(w.roll(tenant, int(6*pause))))
			b.enqueue(ctx, tenantSale{Tenant: tenant})
		})
	}
	b.pauseAndResume(ctx)
	arrivals.Wait()
	w.calm.Store(true)
	b.await(ctx, func(tenantSale) bool { return true })
	w.giveUp()
	workers.Wait()
	time.Sleep(2 * pause) // groups without their callers go on
	b.checkStore(context.WithoutCancel(ctx))
}

// pauseAndResume is the operator's part. The resume of one tenant must free those that have come during the pause.
func (b *pauseBooks) pauseAndResume(ctx context.Context) {
	time.Sleep(time.Duration(b.roll("pause", int(pause))))
	b.decideForAll(ctx, ops.Pause, "")
	b.setPaused(true)
	b.repeat(ctx, eraserRole, func(ctx context.Context, p *process) error {
		p.network.isSpared = true // the history of tenants has the faults of an erasure
		tenant := countersign.Namespace{EventStore: limitedStore.EventStore, Name: returningTenant}
		outcome, err := ops.EraseTenant(ctx, p, ops.Decision{Operator: "operator", Reason: "simulation"}, tenant, nil)
		if err == nil && !outcome.IsComplete {
			return errors.New("the erasure is not complete")
		}
		return err
	})
	for _, tenant := range []string{firstTenant, returningTenant, "late"} {
		b.enqueue(ctx, tenantSale{Tenant: tenant, Number: 1})
	}
	time.Sleep(2 * pause)
	b.setPaused(false)
	b.decideForAll(ctx, ops.Resume, firstTenant)
	b.await(ctx, func(sale tenantSale) bool { return sale.Number == 1 })
	b.decideForAll(ctx, ops.Resume, "")
}

func (b *pauseBooks) setPaused(isPaused bool) {
	b.booksMu.Lock()
	defer b.booksMu.Unlock()
	b.isPaused = isPaused
}

// decideForAll does what the CLI does with -all. An empty tenant is all of them.
func (b *pauseBooks) decideForAll(ctx context.Context, action ops.Action, tenant string) {
	d := ops.Decision{Action: action, Operator: "operator", Reason: "simulation"}
	f := ops.Filter{Kind: countersign.TriggerSubject, Name: "invoice", Tenant: tenant, State: "active"}
	if action == ops.Resume {
		f.State = "paused"
	}
	b.repeat(ctx, "operator", func(ctx context.Context, p *process) error {
		page, err := ops.List(ctx, b.db, f)
		if err != nil {
			return err
		}
		outcome, err := ops.DoAll(ctx, p, d, page.Items, nil)
		if err != nil {
			return err
		}
		if outcome.Done < len(page.Items) {
			return fmt.Errorf("only %d of %d are done", outcome.Done, len(page.Items))
		}
		_, err = ops.DoForNewTenants(ctx, p, d, f)
		return err
	})
}

// repeat makes a request in a new process until it succeeds.
func (b *pauseBooks) repeat(ctx context.Context, role string, request func(context.Context, *process) error) {
	for ctx.Err() == nil {
		p := b.newProcess(role)
		err := request(b.named(ctx, p.name), p)
		b.show("%s has the answer: %v", p.name, err)
		if err == nil {
			return
		}
		time.Sleep(lease / 10)
	}
}

func (b *pauseBooks) enqueue(ctx context.Context, sale tenantSale) {
	b.booksMu.Lock()
	b.isHeld[sale] = b.isPaused
	b.booksMu.Unlock()
	b.repeat(ctx, sale.Tenant, func(ctx context.Context, p *process) error {
		_, err := invoiceOfTenant.Record(ctx, p, sale, sale.inQueue())
		return err
	})
}

// work is the life of a process with a worker.
func (b *pauseBooks) work(ctx context.Context) {
	p := b.newProcess("worker")
	options := occurrence.WorkerOptions{ID: p.name, Concurrency: 4, Lease: lease, StopTimeout: time.Millisecond, Logger: silent}
	worker := occurrence.NewWorker(p, limitedStore, options)
	invoiceOfTenant.Handle(worker, func(_ context.Context, sale tenantSale, _ occurrence.Claimed) error {
		b.booksMu.Lock()
		defer b.booksMu.Unlock()
		if b.isPaused && b.isHeld[sale] {
			b.fail("%+v runs during the pause", sale)
		}
		b.hasRun[sale] = true
		return nil
	})
	_ = worker.Run(b.named(ctx, p.name))
}

// await fails unless the chosen jobs run.
func (b *pauseBooks) await(ctx context.Context, isChosen func(tenantSale) bool) {
	began := time.Now()
	for b.countWaiting(isChosen) > 0 {
		if runner.Sleep(ctx, time.Second) != nil || time.Since(began) > 10*time.Minute {
			b.fail("long after the resume, %d jobs have not run", b.countWaiting(isChosen))
			return
		}
	}
}

func (b *pauseBooks) countWaiting(isChosen func(tenantSale) bool) (n int) {
	b.booksMu.Lock()
	defer b.booksMu.Unlock()
	for sale := range b.isHeld {
		if isChosen(sale) && !b.hasRun[sale] {
			n++
		}
	}
	return n
}

func (b *pauseBooks) checkStore(ctx context.Context) {
	if pauses, err := ops.ListKindPauses(ctx, b.db); err != nil || len(pauses) > 0 {
		b.fail("after the resume, the pauses for new tenants are %+v, %v", pauses, err)
	}
	if violations, err := storeadmin.Verify(ctx, b.db.Store, nil); err != nil || len(violations) > 0 {
		b.fail("verify: %+v, %v", violations, err)
	}
}

// arePauses reports whether a read has found the properties of pauses for new tenants.
func arePauses(r *driver.Read) bool {
	return r.Table.Name == "store" && r.Found.Len() > 0 && strings.HasPrefix(r.Found.Values[0].(string), "pause/")
}
