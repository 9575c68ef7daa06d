package occurrence

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/once"
)

// On MongoDB, and on Postgres above READ COMMITTED, a transaction can't lock a job whose lease was renewed after its snapshot. One that
// takes longer than the time between two renewals would lose each time. So after the first loss, the worker takes a long lease and
// stops renewing until the transaction has ended.

var errRenewedMeanwhile = errors.New("occurrence: the lease was renewed during the transaction")

// renewals are the state of a task's renewals. The lock is held during each request, so that no short lease follows a long one.
type renewals struct {
	sync.Mutex
	count  atomic.Int64 // is read without the lock
	pauses int          // transactions that need the job's row unchanged
	until  time.Time    // of the long lease, by the clock of this process
}

// renew extends the lease, unless a long one covers that time.
func (t *task) renew(ctx context.Context) error {
	t.recovery.Keep(t.ID, t.Epoch)
	r := &t.renewals
	r.Lock()
	defer r.Unlock()
	if r.pauses > 0 && time.Until(r.until) > t.o.Lease {
		return nil
	}
	r.until = time.Time{}
	r.count.Add(1)
	_, err := t.queue.RenewLease(ctx, RenewLease{Scope: t.Scope, Lease: t.Lease, Length: t.o.Lease})
	return err
}

// pauseRenewals takes a lease for the handler's whole time limit, or the longest one. Call resume after the transaction.
func (t *task) pauseRenewals(ctx context.Context) (resume func(), err error) {
	r := &t.renewals
	r.Lock()
	defer r.Unlock()
	if r.until.IsZero() || r.pauses == 0 {
		length := min(t.timeout()+t.o.Lease, MaxLease)
		asked := time.Now()
		r.until = time.Time{}
		if _, err := t.queue.RenewLease(ctx, RenewLease{Scope: t.Scope, Lease: t.Lease, Length: length}); err != nil {
			return nil, err
		}
		r.until = asked.Add(length)
	}
	r.pauses++
	return func() {
		r.Lock()
		defer r.Unlock()
		r.pauses--
	}, nil
}

// inJobTx runs a handler's transaction that locks the job's row at its end. If a renewal of the lease makes it fail, it
// runs again with the renewals paused.
func inJobTx[Tx once.Tx](ctx context.Context, db once.Database[Tx], job Claimed, body func(ctx context.Context, tx Tx) error) error {
	ctx = runner.ForHandler(ctx)
	t := taskOf(ctx)
	if t == nil || t.Lease != job.Lease {
		return runner.InLeasedTx(ctx, db.InTx, body)
	}
	return t.guardTx(ctx, func(ctx context.Context, check func() error) error {
		return runner.InLeasedTx(ctx, db.InTx, func(ctx context.Context, tx Tx) error {
			if err := check(); err != nil {
				return err
			}
			return body(ctx, tx)
		})
	})
}

// guardTx runs a transaction again with paused renewals, if the driver repeats its body after a renewal.
func (t *task) guardTx(ctx context.Context, transact jobstep.Transact) error {
	before := t.renewals.count.Load()
	isRepeated := false
	err := transact(ctx, func() error {
		if isRepeated && t.renewals.count.Load() != before {
			return errRenewedMeanwhile
		}
		isRepeated = true
		return nil
	})
	if !errors.Is(err, errRenewedMeanwhile) {
		return err
	}
	resume, err := t.pauseRenewals(ctx)
	if err != nil {
		return err
	}
	defer resume()
	return transact(ctx, func() error { return nil })
}
