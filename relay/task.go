package relay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/errtext"
	"github.com/countersign/countersign/internal/logging"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/telemetry"
)

// A task publishes the effects of an owner that a relay has claimed.
type task struct {
	*run
	Claimed
	ctx   context.Context // of the publications: it ends with the lease
	lease *runner.Lease
	place *place // nil if the relay has no room for the owner
	log   *slog.Logger

	logContext logging.Context // the context of the latest publication, for the lines about it

	isOfFirstClaim bool // see [task.hasOutlastedCall]

	mu      sync.Mutex
	results []Result // that are not recorded yet
}

func (r *run) hold(c Claimed, p *place, isOfFirstClaim bool) {
	t := &task{run: r, Claimed: c, place: p, isOfFirstClaim: isOfFirstClaim, log: r.o.Logger.With("owner", c.Owner)}
	t.ctx, t.lease = runner.Hold(r.ctx, c.AskedAt, runner.Terms{
		Length:  r.o.Lease,
		Renew:   t.renew,
		Expired: func(err error) error { return &LeaseExpiredError{Owner: t.Owner, Err: err} },
	})
	// The runtime keeps the stopped timers of the lease for a while, and with them the task. The relay no longer counts
	// its payloads by then, so they must not stay in memory.
	defer func() { t.Publications = nil }()
	defer t.logContext.Clear()
	defer r.bulkhead.release(p)
	defer t.lease.Close()
	if p == nil {
		t.settle(nil, Publication{}, nil)
		return
	}
	r.publish(t)
}

// isStopped reports whether no other publication should begin.
func (t *task) isStopped() bool {
	select {
	case <-t.stopping:
		return true
	default:
		return t.lease.Ready(t.ctx) != nil
	}
}

// renew renews the lease, and records what was published until now.
func (t *task) renew(ctx context.Context) error {
	t.mu.Lock()
	results := t.results
	t.mu.Unlock()
	_, err := t.store.SettleEffects(ctx, SettleEffects{Lease: t.Lease, Results: results, Renew: t.o.Lease, Logger: t.o.Logger})
	if err == nil {
		t.mu.Lock()
		t.results = t.results[len(results):]
		t.mu.Unlock()
	}
	return err
}

// publishAll publishes the effects one after another. The first failure ends that.
func (t *task) publishAll(publish func(ctx context.Context, p Publication) error) {
	var failed Publication
	var failure error
	for i, p := range t.Publications {
		if t.isStopped() {
			break
		}
		proceeds := i == 0 || t.bulkhead.proceed(t.place, p.Effect.Kind)
		if !proceeds {
			break
		}
		began := time.Now()
		result, err := t.attempt(p, publish)
		t.bulkhead.record(t.place, time.Since(began), err)
		if err != nil {
			failed = p
			failure = err
			break
		}
		t.logRejection(result)
		t.mu.Lock()
		t.results = append(t.results, result)
		t.mu.Unlock()
	}
	t.mu.Lock()
	results := t.results // a renewal can record them, too, which changes nothing
	t.mu.Unlock()
	t.settle(results, failed, failure)
}

// attempt publishes an effect, and returns how that has ended.
func (t *task) attempt(p Publication, publish func(ctx context.Context, p Publication) error) (Result, error) {
	var known durable.Outcome // is read only after the publisher has returned
	t.logContext.Set(t.ctx)   // a look-up can fail before the publisher is called
	err := runner.CallAside(t.ctx, t.o.Timeout, func(ctx context.Context) (err error) {
		if p.Repeated && t.o.Lookup != nil {
			if known, err = t.o.Lookup(ctx, p); err != nil || known != "" {
				return err
			}
		}
		return t.call(ctx, p, publish)
	})
	if errors.Is(err, runner.ErrStuck) {
		return Result{}, err
	}
	if known != "" && known != durable.Applied && known != durable.Rejected {
		return Result{}, fmt.Errorf("the look-up returned the outcome %.40q", string(known))
	}
	if _, refused := errors.AsType[*rejected](err); refused {
		return Result{EffectID: p.Effect.ID, Outcome: durable.Rejected, Reason: errtext.WithoutURLSecrets(err)}, nil
	}
	return Result{EffectID: p.Effect.ID, Outcome: cmp.Or(known, durable.Applied)}, err
}

// call calls a publisher with the effect's trace and label, and with the effect as the cause of what it records.
func (t *task) call(ctx context.Context, p Publication, publish func(ctx context.Context, p Publication) error) error {
	ctx = countersign.WithCause(ctx, t.subject(p.Effect.ID))
	if t.part != nil && t.part.Own.HasMessage(p.Effect.Kind, t.Owner, p.Effect.ID) {
		ctx = runner.WithOwnWork(ctx, &t.part.Own)
	}
	ctx = datasubject.WithSlot(ctx, datasubject.Parse(p.Label), new(datasubject.Slot))
	op := countersign.Operation{Name: countersign.PublishEffect, Kind: p.Effect.Kind, ID: p.ID, Trace: p.Trace}
	return telemetry.Call(ctx, telemetry.Of(t.store), op, func(ctx context.Context) error {
		t.logContext.Set(ctx)
		return publish(ctx, p)
	})
}

// logOf returns the logger for lines about the effect of the latest attempt.
func (t *task) logOf(effect string) *slog.Logger {
	return t.logContext.Bind(t.log).With("subject", t.subject(effect))
}

func (t *task) logRejection(r Result) {
	if r.Outcome == durable.Rejected {
		t.logOf(r.EffectID).Warn("relay: an effect was rejected", "error", r.Reason)
	}
}

func (t *task) subject(effect string) countersign.Subject {
	return countersign.NewSubject(countersign.EffectSubject, t.Owner, effect)
}
