package flows

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A Change is what an operator's request about jobs has done to the job of a flow.
type Change struct {
	Job  queuerules.Item // with its scope, its ids and its number
	Kind ChangeKind
}

// A ChangeKind says what has happened to a job.
type ChangeKind int

// The kinds of changes.
const (
	Aborted ChangeKind = iota // it was cancelled or replaced, without undoing
	Erased                    // it was aborted for an erasure, which also takes its signals
	Retried                   // it was held, and its steps get new attempts
	Woken                     // its sleep is over, if it sleeps
)

// Follow changes the histories after the transaction has written such changes of their jobs. The caller wakes the workers of its
// process, and with [EndNotice] those who wait for aborted flows. It gets what a [Reporter] must be told of each change.
func Follow(ctx context.Context, tx driver.Tx, rows *txn.RowCache, changes []Change) ([][]Report, error) {
	requests := make([]Request, len(changes))
	for i, c := range changes {
		requests[i] = &request{operation: c}
	}
	if err := Execute(ctx, tx, rows, requests); err != nil {
		return nil, err
	}
	reports := make([][]Report, len(changes))
	for i, r := range requests {
		reports[i] = r.(*request).unread //nolint:forcetypeassert // there is no other
	}
	return reports, nil
}

func (c Change) ask(b *batch) {
	f := b.open(c.Job.Scope, c.Job.ID, c.Job.Number)
	f.askForRound()
	switch c.Kind {
	case Aborted, Erased:
		b.openParent(f.scope, c.Job.IdempotencyID)
	case Woken:
		f.askForHistory() // only the head knows the name of the sleep
	case Retried:
	}
}

func (c Change) askAgain(b *batch) {
	if f := b.byID[c.Job.ID]; c.Kind == Aborted && f.head.Signals > 0 {
		f.askForHistory()
	}
}

func (c Change) decide(b *batch) error {
	f := b.byID[c.Job.ID]
	if c.Kind == Aborted {
		b.listUnread(f)
	}
	if c.Kind == Aborted || c.Kind == Erased {
		b.loseChild(f)
	}
	if f.damage != nil { // the operator's request counts all the same
		return nil
	}
	switch c.Kind {
	case Aborted, Erased:
		b.deleteReceipt(f, WarningEntry(c.Job).Key)
		b.notify(EndNotice(f.id))
	case Retried:
		b.changeHead(f).Retries++
		if c.Job.State == occurrence.InProgress {
			f.head.RetriedIn = c.Job.Epoch
		}
	case Woken:
		b.endSleep(f)
	}
	return nil
}

// loseChild tells the parent of an aborted flow that it will get no outcome.
func (b *batch) loseChild(child *openFlow) {
	b.wakeDamagedParent(child)
	if parent, step := b.parentOf(child); parent != nil {
		b.markLost(parent, step)
	}
}

func (b *batch) endSleep(f *openFlow) {
	w := f.waiting()
	if w == nil {
		return
	}
	if step := f.steps[w.Sleep]; step != nil && step.Outcome == nil {
		step.Outcome = &flowstore.Outcome{}
		step.At = b.now
		b.putStep(f, step)
	}
}

// LogRetry implements [flowstore.Store].
func (s *flowStore) LogRetry(ctx context.Context, flow flowstore.Ref, operator, reason string) error {
	act := occurrence.RetryQuarantined{Scope: flow.Scope, ID: flow.Job(), Operator: operator, Reason: reason}
	if err := txn.CheckCall(ctx, false, act.Check()); err != nil {
		return err
	}
	return s.execute(ctx, &request{operation: loggedRetry(act), scope: act.Scope, job: act.ID})
}

type loggedRetry occurrence.RetryQuarantined

func (r loggedRetry) ask(b *batch) { b.open(r.Scope, r.ID, 0) }

func (r loggedRetry) decide(b *batch) error {
	if b.byID[r.ID].exists() {
		subject := countersign.NewSubject(countersign.JobSubject, r.ID)
		b.acts = append(b.acts, acts.Record(b.now, r.Operator, r.Reason, "retry", subject))
		b.hasWrites = true
	}
	return nil
}

// IsFlow reports whether a job is a flow.
func IsFlow(job queuerules.Item) bool { return jobstep.IsFlow(job.Trigger) }
