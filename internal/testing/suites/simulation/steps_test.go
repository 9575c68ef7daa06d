package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/driver"
)

const (
	checkouts     = 3
	checkoutSleep = time.Second
)

var (
	flowQueue = countersign.Application("flows")
	checkout  = occurrence.Define[int]("checkout", occurrence.JobOptions{Attempts: 1000, Timeout: 2 * pause})
)

// flowBooks are the part of a history with steps. Each checkout reserves in a transaction, charges at a bank that knows no keys,
// sleeps, and ships. Every other one has a look-up. Retention prunes each job as soon as it has ended, and in half of the histories
// deletes its id too.
type flowBooks struct {
	mu  sync.Mutex
	all [checkouts]checkoutBooks
}

// checkoutBooks are what has really happened for one job.
type checkoutBooks struct {
	id         string
	reserved   int
	charges    int
	calls      int       // that are under way
	lastError  string    // of the latest call that has left doubt
	sleptAt    time.Time // when a handler has first reached the sleep
	shippedFor string    // the key of the shipment
}

func (w *world) hasFlows() bool { return w.seed%8 == 5 && !w.serves() }

func (w *world) checkoutPolicy() retention.Policy {
	policy := retention.Policy{Jobs: time.Millisecond}
	if w.seed%16 == 13 {
		policy.JobIDs = policy.Jobs
	}
	return policy
}

func (w *world) changeBooks(n int, change func(*checkoutBooks)) checkoutBooks {
	w.flows.mu.Lock()
	defer w.flows.mu.Unlock()
	change(&w.flows.all[n])
	return w.flows.all[n]
}

func (w *world) booksOf(n int) checkoutBooks { return w.changeBooks(n, func(*checkoutBooks) {}) }

func (w *world) recordCheckouts(ctx context.Context) {
	for n := range checkouts {
		recorded, err := checkout.Record(ctx, w.db, n, &occurrence.RecordOptions{ID: fmt.Sprint(n), Scope: flowQueue})
		if err != nil {
			w.fail("%v", err)
		}
		w.flows.all[n].id = recorded.ID
	}
}

// runFlows starts a worker in two processes, and an operator in a third.
func (w *world) runFlows(ctx context.Context, wg *sync.WaitGroup, p *process, number int) {
	ctx = w.named(ctx, p.name+" flows")
	switch number {
	case 0:
		wg.Go(func() {
			for runner.Sleep(ctx, lease) == nil {
				w.resolveCalls(ctx, p)
				_, _ = retention.PruneAll(ctx, p, w.checkoutPolicy(), nil)
			}
		})
	case 2, 3:
		worker := occurrence.NewWorker(p, flowQueue, occurrence.WorkerOptions{ID: p.name, Concurrency: 1, Lease: lease, StopTimeout: time.Millisecond, Logger: silent})
		checkout.Handle(worker, func(ctx context.Context, n int, job occurrence.Claimed) error {
			if w.booksOf(n).reserved > 0 && w.goesWrong("deployment "+job.ID, 6) {
				return w.checkOutAfterBadDeployment(ctx, p, n, job)
			}
			err := w.checkOut(ctx, p, n, job)
			if _, isMistake := errors.AsType[*occurrence.StepError](err); isMistake {
				w.fail("checkout %d: %v", n, err)
			}
			return err
		})
		wg.Go(func() { _ = worker.Run(ctx) })
	}
}

func (w *world) checkOut(ctx context.Context, p *process, n int, job occurrence.Claimed) error {
	_, err := occurrence.StepTx(ctx, p, job, "reserve", func(_ context.Context, tx *userTx) (int, error) {
		tx.write(func() { w.changeBooks(n, func(b *checkoutBooks) { b.reserved++ }) })
		return n, nil
	})
	if err != nil {
		return err
	}
	var lookUp func(context.Context, string) (string, bool, error)
	if n%2 == 0 {
		lookUp = func(context.Context, string) (string, bool, error) {
			if w.goesWrong(job.ID, 2) {
				return "", false, errTimeout
			}
			return chargeOf(n), w.booksOf(n).charges > 0, nil
		}
	}
	charge, err := ack.Call(ctx, p, job, "charge", func(context.Context, string) (string, error) { return w.chargeCard(p, n) }, lookUp)
	if err != nil {
		return err
	}
	books := w.changeBooks(n, func(b *checkoutBooks) {
		if b.sleptAt.IsZero() {
			b.sleptAt = time.Now()
		}
	})
	if err := occurrence.Sleep(ctx, p, job, "wait", checkoutSleep); err != nil {
		return err
	}
	_, err = occurrence.Step(ctx, p, job, "ship", func(_ context.Context, key string) (bool, error) {
		switch {
		case charge != chargeOf(n) || books.charges == 0:
			w.fail("checkout %d is shipped for the charge %q, and has %d", n, charge, books.charges)
		case time.Since(books.sleptAt) < checkoutSleep:
			w.fail("checkout %d is shipped before its sleep has ended", n)
		case books.shippedFor != "" && books.shippedFor != key:
			w.fail("checkout %d is shipped with two keys", n)
		}
		w.changeBooks(n, func(b *checkoutBooks) { b.shippedFor = key })
		return true, nil
	})
	return err
}

// checkOutAfterBadDeployment can't read the reservation, and ignores that. Its job must be held, and lose nothing.
func (w *world) checkOutAfterBadDeployment(ctx context.Context, p *process, n int, job occurrence.Claimed) error {
	_, _ = occurrence.Step(ctx, p, job, "reserve", func(context.Context, string) (string, error) {
		w.fail("checkout %d is reserved again", n)
		return "", nil
	})
	return nil
}

func chargeOf(n int) string { return fmt.Sprint("charge ", n) }

// chargeCard ignores the end of its context, so a request can arrive after another worker has the job.
func (w *world) chargeCard(p *process, n int) (string, error) {
	topic := chargeOf(n)
	switch {
	case p.network.isDead() || w.goesWrong(topic, 5):
		return "", ack.NotReached(errLost)
	case w.goesWrong(topic, 5):
		return "", w.timeOut(n)
	}
	w.changeBooks(n, func(b *checkoutBooks) { b.calls++ })
	if w.goesWrong(topic, 3) {
		time.Sleep(pause)
	}
	books := w.changeBooks(n, func(b *checkoutBooks) {
		b.calls--
		b.charges++
	})
	if books.charges > 1 {
		w.fail("checkout %d was charged twice", n)
	}
	if w.goesWrong(topic, 3) {
		return "", w.timeOut(n)
	}
	return chargeOf(n), nil
}

// timeOut returns an error that no other call has.
func (w *world) timeOut(n int) error {
	err := fmt.Errorf("%w of checkout %d at %v", errTimeout, n, time.Now())
	w.changeBooks(n, func(b *checkoutBooks) { b.lastError = err.Error() })
	return ack.Safe(err)
}

// checkErrorOfCall compares the stored error of a call in doubt with the books. Only a call whose answer was never stored may lack it.
func (w *world) checkErrorOfCall(ctx context.Context, n int, r ack.Record) {
	books := w.booksOf(n)
	job, err := w.db.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: flowQueue, ID: books.id})
	call := jobstep.ByName(job.Receipts)["charge"]
	mayLack := call.Error == "" && (books.lastError == "" || !strings.Contains(r.Reason, "of checkout"))
	if err == nil && call.State == jobstep.Open && call.Error != books.lastError && !mayLack {
		w.fail("checkout %d is in doubt with the error %q, and has had %q", n, call.Error, books.lastError)
	}
}

// resolveCalls decides by the bank's books. The decision meets faults, so it can arrive much later.
func (w *world) resolveCalls(ctx context.Context, p *process) {
	for n := range checkouts {
		books := w.booksOf(n)
		r, err := w.db.GetEvidence(ctx, jobstep.CallKey(books.id, "charge"))
		if err != nil || r.State != ack.EffectIndeterminate || books.calls > 0 {
			continue
		}
		w.checkErrorOfCall(ctx, n, r)
		resolution := ack.Resolution{Record: r, Operator: "operator", Absent: books.charges == 0}
		if books.charges > 0 {
			resolution.Evidence = chargeOf(n)
		}
		_, err = ack.Resolve(ctx, p, resolution)
		w.show("the operator resolves checkout %d with %d charges: %v", n, books.charges, err)
	}
}

// unfinishedFlows says what is still to do or has gone wrong, or returns "".
func (w *world) unfinishedFlows(ctx context.Context) string {
	if status, err := w.db.ReadQueue(ctx, flowQueue); err != nil || slices.ContainsFunc(status, hasWork) {
		return "checkouts are waiting"
	}
	for n := range checkouts {
		books := w.booksOf(n)
		if books.reserved != 1 || books.charges != 1 || books.shippedFor == "" {
			return fmt.Sprintf("checkout %d has ended with %+v", n, books)
		}
		job, jobErr := w.db.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: flowQueue, ID: books.id})
		_, isDeleted := errors.AsType[*occurrence.UnknownOccurrenceError](jobErr)
		if w.checkoutPolicy().JobIDs > 0 {
			if !isDeleted {
				return fmt.Sprintf("the id of checkout %d is not deleted", n)
			}
			jobErr = nil
		}
		r, err := w.db.GetEvidence(ctx, jobstep.CallKey(books.id, "charge"))
		if errors.Join(jobErr, err) != nil || len(job.Receipts) > 0 || r.Key != "" {
			return fmt.Sprintf("the steps of checkout %d are not pruned", n)
		}
	}
	return ""
}

// losesWriteOfFlow reports whether a planted fault drops a write.
func losesWriteOfFlow(f fault, w driver.Write) bool {
	has := func(part string) bool {
		return slices.ContainsFunc(w.Values, func(v any) bool {
			text, _ := v.(string)
			return strings.Contains(text, part)
		})
	}
	return f == losesSteps && has("step/reserve") || f == forgetsCalls && (has(jobstep.CallPrefix) || has("call/charge"))
}
