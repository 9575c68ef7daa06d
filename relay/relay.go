package relay

import (
	"cmp"
	"context"
	"crypto/rand"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/logging"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/internal/runner"
)

// Defaults of [Options].
const (
	DefaultConcurrency   = 100
	DefaultTxConcurrency = 4 // of [NewTx]: more transactions would only wait for each other
	DefaultTimeout       = 30 * time.Second
	DefaultStopTimeout   = 10 * time.Second
	shortestLease        = 100 * time.Millisecond
)

// Options are the options of a [Relay]. The zero value is useful.
type Options struct {
	ID string // the first part of the relay's name in logs and in the store; each Run adds a random suffix

	// Kinds are the kinds of effects that this relay publishes, "" for those without a kind. Nil is all of them.
	// The effects of an owner are published in order also if several relays share its kinds. So each kind needs a
	// relay: an owner's effects wait for the relay that publishes the kind of the first one.
	Kinds []string

	Concurrency  int           // for how many owners it publishes at the same time, at most; 0 is DefaultConcurrency
	AttemptLimit int           // after how many attempts an effect is parked, but never a [Message]; with 0, failures park nothing
	Lease        time.Duration // how long others wait before they take over from a relay that is gone; 0 is DefaultLease
	Timeout      time.Duration // cancels Publish, which is abandoned 10 seconds later; 0 is DefaultTimeout
	StopTimeout  time.Duration // how long Publish can go on when the relay stops; 0 is DefaultStopTimeout

	// Lookup asks the receiver whether an effect was published before. It is called for each [Publication] that is
	// Repeated. If it returns [durable.Applied] or [durable.Rejected], that is the outcome, and the effect is not
	// published again. If it returns "", it is published. It is optional.
	Lookup func(ctx context.Context, p Publication) (durable.Outcome, error)

	Logger *slog.Logger // for failed attempts and errors of the database; nil is [slog.Default]
}

// A Relay publishes messages, and the effects of owners.
type Relay struct {
	store   Store
	o       Options
	publish func(t *task) // publishes what a task has, and settles it
	err     error

	drainer
}

// New returns a relay. s is a backend. If anything is malformed, [Relay.Run] returns the error.
func New(s Store, p Publisher, o Options) *Relay {
	r := &Relay{store: s, o: o, publish: func(t *task) { t.publishAll(p.Publish) }}
	r.drainer = runner.NewDrainer(r.drain)
	if p == nil {
		r.err = &countersign.MalformedError{Field: "publisher", Reason: "is nil"}
	}
	if f, ok := p.(PublisherFunc); ok && f == nil {
		r.err = &countersign.MalformedError{Field: "publisher", Reason: "is nil"}
	}
	return r
}

// A run is one call of [Relay.Run] or [Relay.drain].
type run struct {
	*Relay
	ctx      context.Context // of the publications: it ends some time after that of Run
	stopping <-chan struct{}
	claim    ClaimEffects
	bulkhead *bulkhead
	settling *settling
	tasks    sync.WaitGroup
	idle     chan *task   // goroutines without a task receive from it
	part     *runner.Part // nil unless the run is a drain

	heldBytes atomic.Int64 // of the payloads of its tasks

	// Only the goroutine that claims uses these.
	lastFull   int  // the owners of the last claim, or 0 if that was not full
	hasClaimed bool // the store has answered a claim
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
	if err := port.CheckWrapper(r.store); err != nil {
		return nil, err
	}
	prepared := *r
	o := &prepared.o
	o.Concurrency = cmp.Or(o.Concurrency, DefaultConcurrency)
	o.Timeout = min(cmp.Or(o.Timeout, DefaultTimeout), runner.LongestCall)
	o.StopTimeout = cmp.Or(o.StopTimeout, DefaultStopTimeout)
	o.Lease = min(cmp.Or(o.Lease, DefaultLease), MaxLease)
	o.Logger = logging.Redacted(o.Logger)
	id := rand.Text()
	if o.ID != "" {
		id = o.ID + "/" + id[:8]
	}
	o.Logger = o.Logger.With("relay", id)
	claim := ClaimEffects{Relay: id, Kinds: o.Kinds, Lease: o.Lease, AttemptLimit: o.AttemptLimit, SeparateSuspects: true, Wait: claimWait}
	return &run{
		Relay:    &prepared,
		claim:    claim,
		stopping: ctx.Done(),
		bulkhead: newBulkhead(*o),
		idle:     make(chan *task),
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
	leave := runner.Report(ctx, run.store, registry.Duty{Kind: registry.RelayDuty, Names: run.o.Kinds, All: len(run.o.Kinds) == 0}, "")
	defer leave()
	publishing, endPublishing := runner.WithGrace(ctx, run.o.StopTimeout)
	defer endPublishing()
	end := run.begin(publishing)
	defer end()
	claim := func(ctx context.Context) (bool, error) {
		_, err := run.claimSome(ctx)
		return err == nil, err
	}
	return runner.Poll(ctx, claim, run.warnOfClaim)
}

// drainer keeps the embedded field of [Relay] unexported.
type drainer = runner.Drainer

// drain is the relay's part in app.Service.RunDue.
func (r *Relay) drain(part *runner.Part) error {
	run, err := r.prepare(part.Claiming)
	if err != nil {
		return err
	}
	run.part = part
	run.claim.Wait = 0
	end := run.begin(part.Handling)
	defer end()
	claim := func() (time.Duration, error) {
		mayHaveMore, err := run.claimSome(part.Claiming)
		if mayHaveMore {
			return 0, err
		}
		return runner.Idle, err
	}
	return part.Run(claim, run.warnOfClaim)
}

// begin starts a run whose publications end with ctx. end waits for them.
func (r *run) begin(ctx context.Context) (end func()) {
	ctx, closePool := withHTTPPool(ctx, r.o.Concurrency)
	r.ctx = withTelemetry(runner.InBackground(ctx), r.store)
	r.settling = newSettling(r)
	return func() {
		r.tasks.Wait()
		close(r.idle)
		closePool()
	}
}

func (r *run) isStopping() bool {
	select {
	case <-r.stopping:
		return true
	default:
		return false
	}
}

// warnOfClaim logs the error of a claim that is going to be repeated.
func (r *run) warnOfClaim(err error) {
	r.o.Logger.WarnContext(r.ctx, "relay: claiming again", "error", err)
}

// claimWait is how long one call of a relay waits for work, or for room.
const claimWait = time.Minute

// gathering is how long a relay waits after a claim that found something, so that the next one finds more. What has
// become of effects is stored together in the same rhythm. A transaction costs much more than an effect.
const gathering = 20 * time.Millisecond

// refillWait is how long a relay with a backlog waits for the places of its last claim: see [run.awaitOffer].
const refillWait = time.Millisecond

// excludedPoll is how often a relay looks for other kinds while one kind has no room. It can't wait in the store, because a
// free place would not end that wait.
const excludedPoll = 100 * time.Millisecond

// A relay that holds more than maxHeldBytes of payloads limits each further claim to smallClaimBytes. Without that, one
// claim can bring 8 MiB for a single place.
//
// The relay neither stops claiming nor asks for fewer effects. A slow kind with large payloads would then hold up the
// small effects of all other kinds.
const (
	maxHeldBytes    = 32 << 20
	smallClaimBytes = 512 << 10
)

// claimSome claims as many owners as there is room for, and begins to publish their effects. mayHaveMore is false if
// the claim has found nothing.
func (r *run) claimSome(ctx context.Context) (mayHaveMore bool, err error) {
	hasRoom := r.settling.awaitRoom(ctx)
	if !hasRoom {
		return true, nil
	}
	offer := r.awaitOffer(ctx)
	if offer.owners == 0 {
		r.bulkhead.awaitRelease(ctx, claimWait)
		return true, nil
	}
	req := r.claim
	req.Logger = r.o.Logger
	req.Owners = offer.owners
	req.KindLimits = offer.limits
	if r.heldBytes.Load() > maxHeldBytes {
		req.Bytes = smallClaimBytes
	}
	switch {
	case offer.excludesKind():
		req.Wait = 0
	case offer.lendsReserve: // if nothing comes, the backlog is over
		req.Wait = gathering
	}
	began := time.Now()
	claimed, err := r.store.ClaimEffects(r.part.ForClaim(ctx), req)
	places, isFull := r.bulkhead.admit(offer, claimed)
	isFirstClaim := !r.hasClaimed
	r.hasClaimed = r.hasClaimed || err == nil
	r.lastFull = 0
	if isFull {
		r.lastFull = len(claimed)
	}
	size := r.startTasks(claimed, places, isFirstClaim)
	isFullOfBytes := req.Bytes > 0 && size >= smallClaimBytes/2 // then a pause would not make the next claim larger
	isFullOfEffects := slices.ContainsFunc(claimed, func(c Claimed) bool { return len(c.Publications) == MaxEffects })
	switch {
	case len(claimed) > 0 && !isFull && !isFullOfBytes && !isFullOfEffects:
		_ = runner.Sleep(ctx, time.Until(began.Add(gathering)))
	case len(claimed) > 0 && r.bulkhead.hasNoRoom(): // a busy relay need not look for other kinds after each claim
		r.bulkhead.awaitRelease(ctx, excludedPoll)
	case len(claimed) == 0 && err == nil && offer.excludesKind():
		r.bulkhead.awaitRelease(ctx, excludedPoll)
	}
	return len(claimed) > 0, err
}

// startTasks begins to publish the effects of a claim, and returns the size of their payloads.
func (r *run) startTasks(claimed []Claimed, places []*place, isFirstClaim bool) (total int64) {
	if len(claimed) == 0 {
		return 0
	}
	tasks := make([]*task, len(claimed))
	for i, c := range claimed {
		tasks[i] = &task{run: r, Claimed: c, place: places[i], isOfFirstClaim: isFirstClaim}
		tasks[i].results = make([]Result, 0, len(c.Publications))
		tasks[i].ctx, tasks[i].cancel = context.WithCancelCause(r.ctx)
		total += c.payloadBytes()
		r.part.BeginTask(runner.TaskKind{Name: c.firstKind(), IsMessage: true})
	}
	r.heldBytes.Add(total)
	r.tasks.Add(len(tasks))
	shareLease(tasks)
	for _, t := range tasks {
		if t.place == nil {
			t.settle(nil, nil)
		} else {
			r.start(t)
		}
	}
	return total
}

// awaitOffer returns the terms of the next claim.
//
// The publications of one claim end at about the same time. A relay that claimed as soon as the first had ended would
// spend every other transaction on a few owners. So if it has less than half the room that its last claim has filled,
// it waits a moment for the rest. After a large claim it waits for all, which takes less time than another claim.
func (r *run) awaitOffer(ctx context.Context) offer {
	o := r.bulkhead.offer()
	if r.lastFull >= MaxOwners/4 && o.owners > 0 && o.owners < MaxOwners {
		r.bulkhead.awaitEmpty(ctx, refillWait)
		return r.bulkhead.offer()
	}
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
