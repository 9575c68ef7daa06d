package projection

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/port/checkpoints"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/tenant"
	"github.com/countersign/countersign/internal/timer"
)

const (
	// ownersBehindWrapper is how many owners are read ahead if each takes calls of its own.
	ownersBehindWrapper = 100

	// maxPagingTime is after how long pages pause, so that the observer can save its cursor and retry failed owners.
	maxPagingTime = time.Second
)

// News is one owner's part of a page: see [NewTxPages].
type News struct {
	Owner string

	// Records are the owner's next records, in their order. If there are none, the owner was erased, and you must
	// delete what you have written about it.
	Records []durable.Record
}

// NewTxPages is like [NewTx], but apply gets a page of the waiting owners in one call and one transaction. What it
// writes is committed together with their checkpoints, or not at all, so each record counts exactly once. Write a page
// with one round trip, such as a batch: on a distant database, a statement for each record can be slower than NewTx.
//
// A page is never empty, has each owner at most once, and never waits to fill. It has at most 1,000 records and 1 MiB
// of payloads, or one larger record. It has fewer if apply is slow. A long history spans several pages. Pages run one
// after another, so [Options].Concurrency has no effect.
//
// A page is only an attempt. If it fails, no owner is blamed: apply gets each of its owners again, in a page of one
// owner. Only a failure there sets the owner aside. The context of the first attempt ends after a second, or after five
// on a database server. That of the second ends after 30 seconds, or after half of the lease if that is shorter.
//
// Jobs and outbox messages that apply enqueues have the projection as their cause, and no owner. They inherit no data
// subject or tenant.
func NewTxPages[T Tx](
	s TxBackend[T], name string, apply func(ctx context.Context, tx T, page []News) error, o Options,
) *Projection {
	o.Concurrency = min(cmp.Or(o.Concurrency, 1), 1) // a negative value is still refused
	p := &Projection{store: s, name: name, o: o, erasedVersion: erasedVersionOfTx}
	if apply == nil {
		p.err = &countersign.MalformedError{Field: "function for pages", Reason: "is nil"}
	}
	if s == nil {
		return p.prepare()
	}
	// On SQLite, a transaction also holds up the renewal of the lease.
	timeout := min(eventlog.DefaultDeliveryTimeout, cmp.Or(o.Lease, eventlog.DefaultLease)/2)
	pages := &txPager{
		store: s, batches: batchesOf(s), name: name, logger: p.logger(),
		sizer: runner.NewPageSizer(s, timeout), timeout: timeout,
		inTx: func(ctx context.Context, body func(context.Context, Tx) error) error {
			return s.InTx(ctx, func(ctx context.Context, tx T) error { return body(ctx, tx) })
		},
		apply: func(ctx context.Context, tx Tx, page []News) error { return apply(ctx, tx.(T), page) },
	}
	p.pager = pages
	p.catchUp = pages.deliver
	return p.prepare()
}

// A txPager is the [pager] of [NewTxPages]. The observer makes one call at a time.
type txPager struct {
	store   Backend
	batches checkpoints.Store // nil behind a wrapper
	name    string
	sizer   *runner.PageSizer // its items are records, and owners without records
	timeout time.Duration     // of the user's function in a delivery
	logger  *slog.Logger
	inTx    func(ctx context.Context, body func(context.Context, Tx) error) error
	apply   func(ctx context.Context, tx Tx, page []News) error
}

func (p *txPager) maxOwners() int {
	if p.batches == nil {
		return ownersBehindWrapper
	}
	return runner.MaxPageItems
}

// stop implements [pager]. No call of the user's function outlives its page.
func (*txPager) stop() {}

// applyOwners implements [pager]. It returns after the first page that fails.
func (p *txPager) applyOwners(ctx context.Context, owners []string, fence uint64, _ int) map[string]outcome {
	reader := p.batches
	if reader == nil {
		reader = singleCalls{p.store}
	}
	var backlogs []*checkpoints.Backlog
	if !p.try(ctx, func(ctx context.Context) (err error) {
		backlogs, err = reader.ReadBacklogs(ctx, p.name, owners, false)
		return err
	}) {
		return nil
	}
	queue := newPageQueue(reader, backlogs)
	failed := 0 // owners at the front of the queue
	for began := time.Now(); len(queue.backlogs) > 0 && failed == 0 && time.Since(began) < maxPagingTime; {
		var page txPage
		if p.try(ctx, func(ctx context.Context) (err error) {
			if page, err = queue.next(ctx, p.sizer.Limit()); err != nil {
				return err
			}
			return p.commit(ctx, page, fence, p.batches != nil, p.sizer.Timeout())
		}) {
			queue.advance(page)
		} else {
			failed = max(len(page.changes), 1)
		}
	}
	outcomes := make(map[string]outcome, len(backlogs))
	for _, b := range backlogs {
		outcomes[b.Head.Owner] = applied
	}
	for _, b := range queue.backlogs[:failed] {
		outcomes[b.Head.Owner] = needsDelivery
	}
	for _, b := range queue.backlogs[failed:] {
		outcomes[b.Head.Owner] = postponed
	}
	return outcomes
}

// try reports whether a step of a page succeeds. It guards the observer as a delivery does: the step has a time limit,
// and a goroutine of its own, which the user's function can end.
func (p *txPager) try(ctx context.Context, step func(ctx context.Context) error) bool {
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		runner.Call(tenant.NewContext(ctx, ""), eventlog.DefaultDeliveryTimeout, &err, step)
	}()
	stuck, stopTimer := timer.Start(eventlog.DefaultDeliveryTimeout + time.Second)
	defer stopTimer()
	select {
	case <-done:
	case <-stuck:
		p.logger.ErrorContext(ctx, "observer: a handler ignores the end of its context")
		<-done
	}
	if err != nil {
		logFailedPage(ctx, p.logger, err)
	}
	return err == nil
}

// deliver follows one owner to its head, in pages of its own.
func (p *txPager) deliver(ctx context.Context, owner string, fence uint64) error {
	reader := singleCalls{p.store}
	backlogs, err := reader.ReadBacklogs(ctx, p.name, []string{owner}, false)
	if err != nil {
		return err
	}
	for queue := newPageQueue(reader, backlogs); len(queue.backlogs) > 0; {
		page, err := queue.next(ctx, p.sizer.Limit())
		if err != nil {
			return err
		}
		if err := p.commit(ctx, page, fence, false, p.timeout); err != nil {
			return err
		}
		queue.advance(page)
	}
	return nil
}

// cause names the projection as a whole, which is its partition without a source.
func (p *txPager) cause() countersign.Subject {
	feed := Feed()
	return countersign.NewSubject(countersign.PartitionSubject,
		feed.Namespace.EventStore, feed.Namespace.Name, feed.Name, Key(p.name).Name, "")
}

// commit calls the user's function and saves the checkpoints in one transaction, and tells the sizer how that went.
func (p *txPager) commit(ctx context.Context, page txPage, fence uint64, mayBatch bool, timeout time.Duration) error {
	ctx = countersign.WithCause(ctx, p.cause()) // also in a delivery, so that no job depends on the size of its page
	ctx = datasubject.WithSlot(ctx, datasubject.Label{}, new(datasubject.Slot))
	var took time.Duration
	err := p.inTx(ctx, func(ctx context.Context, tx Tx) (err error) {
		began := time.Now()
		defer func() { took = time.Since(began) }()
		if len(page.news) > 0 {
			runner.Call(ctx, timeout, &err, func(ctx context.Context) error {
				if err := p.apply(ctx, tx, page.cloneNews()); err != nil {
					return err
				}
				return ctx.Err() // a function that ignores errors may have left out the end of its page
			})
		}
		if err != nil {
			return err
		}
		saver := batchesOf(tx)
		if saver == nil || !mayBatch {
			saver = singleCalls{tx}
		}
		return saver.SaveCheckpoints(ctx, p.name, fence, page.changes)
	})
	switch {
	case err == nil && len(page.news) > 0: // a page without a call says nothing about the function
		p.sizer.Record(page.items, took)
	case err != nil && page.items > 1:
		p.sizer.RecordFailure(page.items)
	}
	return err
}
