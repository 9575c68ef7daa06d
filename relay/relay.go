package relay

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/telemetry"
)

// Defaults of [Options].
const (
	DefaultConcurrency   = 100
	DefaultTxConcurrency = 4 // of [NewTx]: more transactions would only wait for each other
	DefaultTimeout       = 30 * time.Second
	DefaultStopTimeout   = 10 * time.Second
	shortestLease        = 100 * time.Millisecond
)

// A Publisher brings an effect to the outside world. It can get the same one again, with the same
// [Publication].ID: send that id along, so that the receiver can recognise it. Publish returns
//
//   - nil if the effect was published: its receipt says applied;
//   - [Rejected] if the receiver has refused it for good: its receipt says rejected;
//   - [Never] if another attempt can't help: the effect is parked at once;
//   - any other error if it may work later. A panic is one of them.
//
// ctx ends after [Options].Timeout, when the relay stops, and when its lease is lost. Publish is called
// concurrently for effects of different owners. If it doesn't return soon after ctx has ended, the effect is tried again:
// if the first call publishes it after all, receivers see that repetition late.
type Publisher interface {
	Publish(ctx context.Context, p Publication) error
}

// A PublisherFunc is a function that is a [Publisher].
type PublisherFunc func(ctx context.Context, p Publication) error

// Publish calls the function.
func (f PublisherFunc) Publish(ctx context.Context, p Publication) error { return f(ctx, p) }

// Options are the options of a [Relay]. The zero value is useful.
type Options struct {
	ID string // the first part of the relay's name in logs and in the store; each Run adds a random suffix

	// Kinds are the kinds of effects that this relay publishes, "" for those without a kind. Nil is all of them.
	// The effects of an owner are published in order also if several relays share its kinds. So each kind needs a
	// relay: an owner's effects wait for the relay that publishes the kind of the first one.
	Kinds []string

	Concurrency  int           // for how many owners it publishes at the same time; 0 is DefaultConcurrency
	AttemptLimit int           // after how many attempts an effect is parked; 0 is DefaultAttemptLimit
	Lease        time.Duration // how long others wait before they take over from a relay that is gone; 0 is DefaultLease
	Timeout      time.Duration // when the context of Publish ends; 0 is DefaultTimeout
	StopTimeout  time.Duration // how long Publish can go on when the relay stops; 0 is DefaultStopTimeout

	// Lookup asks the receiver whether an effect was published before. It is called for each [Publication] that is
	// Repeated. If it returns [durable.Applied] or [durable.Rejected], that is the outcome, and the effect is not
	// published again. If it returns "", it is published. It is optional.
	Lookup func(ctx context.Context, p Publication) (durable.Outcome, error)

	Logger *slog.Logger // for failed attempts and errors of the database; nil logs nothing
}

// A Relay publishes the effects of owners.
type Relay struct {
	store   Store
	o       Options
	publish func(t *task) // publishes what a task has, and settles it
	err     error
}

// New returns a relay. s is a backend. If anything is malformed, [Relay.Run] returns the error.
func New(s Store, p Publisher, o Options) *Relay {
	r := &Relay{store: s, o: o, publish: func(t *task) { t.publishAll(p.Publish) }}
	if p == nil {
		r.err = &countersign.MalformedError{Field: "publisher", Reason: "is nil"}
	}
	if f, ok := p.(PublisherFunc); ok && f == nil {
		r.err = &countersign.MalformedError{Field: "publisher", Reason: "is nil"}
	}
	return r
}

// A TxStore is a backend whose transactions can settle effects. Every backend is one. T is its own type of
// transaction, as *sqlite.Tx.
type TxStore[T Store] interface {
	Store
	// InTx runs body in a transaction and commits it if body returns nil.
	InTx(ctx context.Context, body func(ctx context.Context, tx T) error) error
}

// NewTx returns a relay that publishes into the same database. What the function writes with the transaction is
// committed together with the receipt of the effect, or not at all. So nothing is published twice. For example,
// make a job for the work queue of each effect:
//
//	relay.NewTx(db, func(ctx context.Context, tx *sqlite.Tx, p relay.Publication) error {
//		return tx.Record(ctx, "send-mail", p.ID, json.RawMessage(p.Effect.Payload.Bytes))
//	}, relay.Options{})
//
// The function can run more than once for an effect, but only one run is committed. Keep it short, and call no other
// services. [Options].Lookup is not used, and the default of [Options].Concurrency is DefaultTxConcurrency.
func NewTx[T Store](s TxStore[T], publish func(ctx context.Context, tx T, p Publication) error, o Options) *Relay {
	o.Lookup = nil
	o.Concurrency = cmp.Or(o.Concurrency, DefaultTxConcurrency)
	r := &Relay{store: s, o: o}
	if s == nil {
		r.store = nil
	}
	if publish == nil {
		r.err = &countersign.MalformedError{Field: "publisher", Reason: "is nil"}
	}
	// together publishes some effects in one transaction, and settles them.
	together := func(ctx context.Context, some []Publication, settle SettleEffects) error {
		var failure error
		err := s.InTx(ctx, func(ctx context.Context, tx T) error {
			for _, p := range some {
				if failure = publish(ctx, tx, p); failure != nil {
					return failure
				}
			}
			_, err := tx.SettleEffects(ctx, settle)
			return err
		})
		if failure == nil && (errors.Is(err, countersign.ErrRetryable) || errors.Is(err, countersign.ErrUnknownOutcome)) {
			return &databaseError{err}
		}
		return cmp.Or(failure, err)
	}
	r.publish = func(t *task) { t.publishTogether(together) }
	return r
}

// A databaseError is one for which no effect is to blame.
type databaseError struct{ err error }

func (e *databaseError) Error() string { return e.err.Error() }

type rejected struct{ err error }

func (e *rejected) Error() string { return fmt.Sprint(e.err) }
func (e *rejected) Unwrap() error { return e.err }

// Rejected returns an error with which a [Publisher] says that the receiver has refused the effect for good.
// The reason is only logged. Rejected(nil) is nil.
func Rejected(reason error) error {
	if reason == nil {
		return nil
	}
	return &rejected{reason}
}

// Never returns an error with which a [Publisher] parks an effect at once, because another attempt can't help.
// Never(nil) is nil.
func Never(err error) error { return runner.Never(err) }

// LeaseExpiredError is the [context.Cause] in a publisher if the relay could not renew its lease in time. It
// matches [countersign.ErrRetryable].
type LeaseExpiredError struct {
	Owner string
	Err   error // of the last attempt to renew the lease, or nil
}

func (e *LeaseExpiredError) Error() string {
	return fmt.Sprintf("relay: the lease on the effects of owner %.80q was not renewed in time: %v", e.Owner, e.Err)
}

// Is reports whether target is the error's kind.
func (e *LeaseExpiredError) Is(target error) bool { return target == countersign.ErrRetryable }

// Unwrap returns the error of the renewal.
func (e *LeaseExpiredError) Unwrap() error { return countersign.WithoutKind(e.Err) }

// A run is one call of [Relay.Run].
type run struct {
	*Relay
	ctx      context.Context // of the publications: it ends some time after that of Run
	stopping <-chan struct{}
	claim    ClaimEffects
	places   chan struct{} // has a value for each owner whose effects are published

	mu       sync.Mutex
	settleAt time.Time // when what has ended lately is stored
}

func (r *Relay) prepare(ctx context.Context) (*run, error) {
	switch {
	case r == nil || r.store == nil:
		return nil, &countersign.MalformedError{Field: "store", Reason: "is nil"}
	case ctx == nil:
		return nil, &countersign.MalformedError{Field: "context", Reason: "is nil"}
	case r.err != nil:
		return nil, r.err
	case r.o.Lease > 0 && r.o.Lease < shortestLease:
		return nil, &countersign.MalformedError{Field: "relay's lease", Reason: "is shorter than " + shortestLease.String()}
	case r.o.Concurrency < 0 || r.o.Timeout < 0 || r.o.StopTimeout < 0:
		return nil, &countersign.MalformedError{Field: "relay's option", Reason: "is negative"}
	}
	prepared := *r
	o := &prepared.o
	o.Concurrency = cmp.Or(o.Concurrency, DefaultConcurrency)
	o.Timeout = min(cmp.Or(o.Timeout, DefaultTimeout), runner.LongestCall)
	o.StopTimeout = cmp.Or(o.StopTimeout, DefaultStopTimeout)
	o.Lease = min(cmp.Or(o.Lease, DefaultLease), MaxLease)
	o.AttemptLimit = cmp.Or(o.AttemptLimit, DefaultAttemptLimit)
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	id := rand.Text()
	if o.ID != "" {
		id = o.ID + "/" + id[:8]
	}
	o.Logger = o.Logger.With("relay", id)
	claim := ClaimEffects{Relay: id, Kinds: o.Kinds, Lease: o.Lease, AttemptLimit: o.AttemptLimit, Wait: time.Minute}
	return &run{Relay: &prepared, claim: claim, stopping: ctx.Done(), places: make(chan struct{}, o.Concurrency)}, claim.Check()
}

// Run publishes effects until ctx ends. Then it waits for the publications that are under way, releases its
// leases, and returns the context's error. After an error of the database it tries again, with increasing
// delays. It returns before ctx ends only if an option is malformed, or if the store is closed
// ([countersign.ErrClosed]).
func (r *Relay) Run(ctx context.Context) error {
	run, err := r.prepare(ctx)
	if err != nil {
		return err
	}
	publishing, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	run.ctx = publishing
	defer context.AfterFunc(ctx, func() { time.AfterFunc(run.o.StopTimeout, end) })()
	var tasks sync.WaitGroup
	defer tasks.Wait()
	var backoff runner.Backoff
	for {
		err := run.claimSome(ctx, &tasks)
		switch {
		case ctx.Err() != nil:
			return countersign.ContextError(ctx)
		case err == nil:
			backoff.Reset()
		case errors.Is(err, countersign.ErrRefused), errors.Is(err, countersign.ErrClosed):
			return err
		default:
			run.o.Logger.WarnContext(ctx, "relay: claiming again", "error", err)
			_ = backoff.Sleep(ctx)
		}
	}
}

// gathering is how long a relay waits after a claim that found something, so that the next one finds more. What has
// become of effects is stored together in the same rhythm. A transaction costs much more than an effect.
const gathering = 20 * time.Millisecond

// claimSome claims as many owners as there are free places, and begins to publish their effects.
func (r *run) claimSome(ctx context.Context, tasks *sync.WaitGroup) error {
	free := 0
	for wanted := min(r.o.Concurrency, MaxOwners); free < wanted; free++ {
		if free == 0 {
			select {
			case r.places <- struct{}{}:
				continue
			case <-ctx.Done():
				return nil
			}
		}
		select {
		case r.places <- struct{}{}:
			continue
		default:
		}
		break
	}
	req := r.claim
	req.Owners = free
	began := time.Now()
	claimed, err := r.store.ClaimEffects(ctx, req)
	for range free - len(claimed) {
		<-r.places
	}
	for _, c := range claimed {
		tasks.Go(func() { r.hold(c) })
	}
	if len(claimed) > 0 && len(claimed) < free {
		_ = runner.Sleep(ctx, time.Until(began.Add(gathering)))
	}
	return err
}

// A task publishes the effects of an owner that a relay has claimed.
type task struct {
	*run
	Claimed
	ctx   context.Context // of the publications: it ends with the lease
	lease *runner.Lease
	free  func() // gives the task's place to another owner
	log   *slog.Logger

	mu      sync.Mutex
	results []Result // that are not recorded yet
}

func (r *run) hold(c Claimed) {
	t := &task{run: r, Claimed: c, log: r.o.Logger.With("owner", c.Owner)}
	t.ctx, t.lease = runner.Hold(r.ctx, c.AskedAt, runner.Terms{
		Length:  r.o.Lease,
		Renew:   t.renew,
		Expired: func(err error) error { return &LeaseExpiredError{Owner: c.Owner, Err: err} },
	})
	t.free = sync.OnceFunc(func() { <-r.places })
	defer t.free()
	defer t.lease.Close()
	r.publish(t)
}

// gather waits until others have ended, too, unless the relay stops.
func (r *run) gather() {
	r.mu.Lock()
	if now := time.Now(); r.settleAt.Before(now) {
		r.settleAt = now.Add(gathering)
	}
	pause := time.Until(r.settleAt)
	r.mu.Unlock()
	timer := time.NewTimer(pause)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-r.stopping:
	}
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
	_, err := t.store.SettleEffects(ctx, SettleEffects{Lease: t.Lease, Results: results, Renew: t.o.Lease})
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
	for _, p := range t.Publications {
		if t.isStopped() {
			break
		}
		outcome, err := t.attempt(p, publish)
		if err != nil {
			failed, failure = p, err
			break
		}
		t.mu.Lock()
		t.results = append(t.results, Result{EffectID: p.Effect.ID, Outcome: outcome})
		t.mu.Unlock()
	}
	t.mu.Lock()
	results := t.results // a renewal can record them, too, which changes nothing
	t.mu.Unlock()
	t.settle(results, failed, failure)
}

// databasePause is how long an owner waits after the database has refused a transaction.
const databasePause = time.Second

// attempt publishes an effect, and returns how that has ended.
func (t *task) attempt(p Publication, publish func(ctx context.Context, p Publication) error) (durable.Outcome, error) {
	var known durable.Outcome // is read only after the publisher has returned
	err := runner.CallAside(t.ctx, t.o.Timeout, func(ctx context.Context) (err error) {
		if p.Repeated && t.o.Lookup != nil {
			if known, err = t.o.Lookup(ctx, p); err != nil || known != "" {
				return err
			}
		}
		ctx = countersign.WithCause(ctx, t.subject(p.Effect.ID))
		op := countersign.Operation{Name: countersign.PublishEffect, Kind: p.Effect.Kind, ID: p.ID, Trace: p.Trace}
		return telemetry.Call(ctx, telemetry.Of(t.store), op, func(ctx context.Context) error { return publish(ctx, p) })
	})
	if errors.Is(err, runner.ErrStuck) {
		return "", err
	}
	if known != "" && known != durable.Applied && known != durable.Rejected {
		return "", fmt.Errorf("the look-up returned the outcome %.40q", string(known))
	}
	if _, refused := errors.AsType[*rejected](err); refused {
		return durable.Rejected, nil
	}
	return cmp.Or(known, durable.Applied), err
}

func (t *task) subject(effect string) countersign.Subject {
	return countersign.NewSubject(countersign.EffectSubject, t.Owner, effect)
}

// settle records what has become of the effects, and ends the lease. It tries at least once, and then until the
// lease has ended.
func (t *task) settle(results []Result, failed Publication, failure error) {
	req := SettleEffects{Lease: t.Lease, Results: results}
	_, busy := errors.AsType[*databaseError](failure)
	switch {
	case failure == nil:
	case busy:
		t.log.Warn("relay: a transaction has failed", "subject", t.subject(failed.Effect.ID), "error", failure)
		_ = runner.Sleep(t.ctx, databasePause)
		req.Interrupted = failed.Effect.ID
	case t.ctx.Err() != nil: // the publisher is not to blame
		req.Interrupted = failed.Effect.ID
	default:
		req.Failed, req.Error = failed.Effect.ID, fmt.Sprint(failure)
		req.RetryAfter = retryAfter(failure)
		req.Park = runner.IsNever(failure) || failed.Attempt >= t.o.AttemptLimit
		t.log.Warn("relay: a publication has failed", "subject", t.subject(req.Failed), "attempt", failed.Attempt, "parked", req.Park, "error", req.Error)
	}
	for _, r := range results {
		if r.Outcome == durable.Rejected {
			t.log.Warn("relay: an effect was rejected", "subject", t.subject(r.EffectID))
		}
	}
	t.free()
	t.gather()
	var backoff runner.Backoff
	for {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(t.ctx), max(t.o.Lease/4, time.Second))
		_, err := t.store.SettleEffects(ctx, req)
		cancel()
		if err == nil {
			return
		}
		select {
		case <-t.lease.Ended():
		case <-t.run.ctx.Done(): // the relay was stopped some time ago
		default:
			if !errors.Is(err, countersign.ErrRefused) && !errors.Is(err, countersign.ErrClosed) {
				_ = backoff.Sleep(context.WithoutCancel(t.ctx))
				continue
			}
		}
		t.log.Warn("relay: the lease has ended, so what was published may be published again", "error", err)
		return
	}
}

// publishTogether publishes the effects in one transaction. If that fails, it publishes them one by one, to find
// out which one is to blame.
func (t *task) publishTogether(together func(ctx context.Context, some []Publication, settle SettleEffects) error) {
	publish := func(some []Publication, renew time.Duration) (durable.Outcome, error) {
		req := SettleEffects{Lease: t.Lease, Renew: renew}
		for _, p := range some {
			req.Results = append(req.Results, Result{EffectID: p.Effect.ID, Outcome: durable.Applied})
		}
		return t.attempt(some[len(some)-1], func(ctx context.Context, _ Publication) error { return together(ctx, some, req) })
	}
	if !t.isStopped() {
		if outcome, err := publish(t.Publications, 0); err == nil && outcome == durable.Applied {
			return
		}
	}
	var results []Result
	for _, p := range t.Publications {
		if t.isStopped() {
			break
		}
		outcome, err := publish([]Publication{p}, t.o.Lease)
		if err != nil {
			t.settle(results, p, err)
			return
		}
		if outcome == durable.Rejected { // its transaction was rolled back
			results = append(results, Result{EffectID: p.Effect.ID, Outcome: outcome})
		}
	}
	t.settle(results, Publication{}, nil)
}
