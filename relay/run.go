package relay

import (
	"cmp"
	"context"
	"crypto/rand"
	"log/slog"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
)

// A run is one call of [Relay.Run].
type run struct {
	*Relay
	ctx      context.Context // of the publications: it ends some time after that of Run
	stopping <-chan struct{}
	claim    ClaimEffects
	bulkhead *bulkhead
	settling *settling

	lastFull int // the owners of the last claim, or 0 if that was not full; only the goroutine that claims uses it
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
	o.Logger = cmp.Or(o.Logger, slog.Default())
	id := rand.Text()
	if o.ID != "" {
		id = o.ID + "/" + id[:8]
	}
	o.Logger = o.Logger.With("relay", id)
	claim := ClaimEffects{Relay: id, Kinds: o.Kinds, Lease: o.Lease, AttemptLimit: o.AttemptLimit, SeparateSuspects: true, Wait: time.Minute}
	return &run{
		Relay:    &prepared,
		claim:    claim,
		stopping: ctx.Done(),
		bulkhead: newBulkhead(*o),
		settling: newSettling(),
	}, claim.Check()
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
	leave := runner.Report(ctx, run.store, port.Duty{Kind: port.RelayDuty, Names: run.o.Kinds, All: len(run.o.Kinds) == 0}, "")
	defer leave()
	ctx = port.Mark(ctx, func(m *port.Marks) { m.Parked = run.logParked })
	publishing, end := runner.WithGrace(ctx, run.o.StopTimeout)
	defer end()
	publishing, closePool := withHTTPPool(publishing, run.o.Concurrency)
	defer closePool()
	run.ctx = withTelemetry(publishing, run.store)
	var tasks sync.WaitGroup
	defer tasks.Wait()
	claim := func(ctx context.Context) (bool, error) {
		err := run.claimSome(ctx, &tasks)
		return err == nil, err
	}
	return runner.Poll(ctx, claim, func(err error) {
		run.o.Logger.WarnContext(ctx, "relay: claiming again", "error", err)
	})
}

func (r *run) logParked(owner, effect, reason string) {
	r.o.Logger.Error("relay: an outbox message is parked, and is not published until you act: fix the cause and run countersign retry, or countersign skip to drop it",
		"subject", countersign.NewSubject(countersign.EffectSubject, owner, effect), "owner", owner, "error", reason)
}

// gathering is how long a relay waits after a claim that found something, so that the next one finds more. What has
// become of effects is stored together in the same rhythm. A transaction costs much more than an effect.
const gathering = 20 * time.Millisecond

// refillWait is how long a relay with a backlog waits for the places of its last claim: see [run.awaitOffer].
const refillWait = time.Millisecond

// excludedPoll is how often a relay looks for other kinds while one kind has no room. It can't wait in the store, because a
// free place would not end that wait.
const excludedPoll = 100 * time.Millisecond

// claimSome claims as many owners as there is room for, and begins to publish their effects.
func (r *run) claimSome(ctx context.Context, tasks *sync.WaitGroup) error {
	hasRoom := r.settling.awaitRoom(ctx)
	if !hasRoom {
		return nil
	}
	offer := r.awaitOffer(ctx)
	if offer.owners == 0 {
		r.bulkhead.awaitRelease(ctx, r.claim.Wait)
		return nil
	}
	req := r.claim
	req.Owners = offer.owners
	req.KindLimits = offer.limits
	switch {
	case offer.excludesKind():
		req.Wait = 0
	case offer.lendsReserve: // if nothing comes, the backlog is over
		req.Wait = gathering
	}
	began := time.Now()
	claimed, err := r.store.ClaimEffects(ctx, req)
	places, isFull := r.bulkhead.admit(offer, claimed)
	r.lastFull = 0
	if isFull {
		r.lastFull = len(claimed)
	}
	for i, c := range claimed {
		tasks.Go(func() { r.hold(c, places[i]) })
	}
	switch {
	case len(claimed) > 0 && !isFull:
		_ = runner.Sleep(ctx, time.Until(began.Add(gathering)))
	case len(claimed) > 0 && r.bulkhead.hasNoRoom(): // a busy relay need not look for other kinds after each claim
		r.bulkhead.awaitRelease(ctx, excludedPoll)
	case len(claimed) == 0 && err == nil && req.Wait == 0:
		r.bulkhead.awaitRelease(ctx, excludedPoll)
	}
	return err
}

// awaitOffer returns the terms of the next claim.
//
// The publications of one claim end at about the same time. A relay that claimed as soon as the first had ended would
// spend every other transaction on a few owners. So if it has less than half the room that its last claim has filled,
// it waits a moment for the rest.
func (r *run) awaitOffer(ctx context.Context) offer {
	o := r.bulkhead.offer()
	if o.owners == 0 || 2*o.owners >= r.lastFull {
		return o
	}
	end := time.Now().Add(refillWait)
	for o.owners < r.lastFull && time.Now().Before(end) && ctx.Err() == nil {
		r.bulkhead.awaitRelease(ctx, time.Until(end))
		o = r.bulkhead.offer()
	}
	return o
}
