package simulation

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/require"
)

var (
	seeds = flag.Uint64("seeds", sized(192, 1000), "how many histories are simulated")
	after = flag.Uint64("after", 0, "leave out the seeds up to this one, to go on with a long run")
	seed  = flag.Uint64("seed", 0, "simulate only this one, and print its steps")

	onlyLimits  = flag.Bool("limits", false, "leave out the seeds without named limits")
	onlyTenants = flag.Bool("tenants", false, "leave out the seeds without the erasure of a tenant")
	onlyNewJobs = flag.Bool("new-jobs", false, "leave out the seeds without rows in new_jobs")
	onlyPauses  = flag.Bool("pauses", false, "leave out the seeds without a pause for all tenants")
	onlyLeasing = flag.Bool("leasing", false, "leave out the seeds without jobs that are leased when they are recorded")
)

// sized chooses between the usual size and that of make thorough.
func sized(usual, thorough uint64) uint64 {
	if tier.IsThorough() {
		return thorough
	}
	return usual
}

// A fault is planted in the engine or the database, to see that the simulation finds it.
type fault string

const (
	none               fault = ""
	unknownIsRetryable fault = "an unknown outcome is reported as nothing written"
	unknownIsSuccess   fault = "a lost commit is reported as a success"
	repeatsUnknown     fault = "a transaction of unknown outcome is repeated"
	believesGuesses    fault = "guesses are not checked"
	overwrites         fault = "a row that exists is replaced by a new one"
	forgetsRecords     fault = "inbox records are not found"
	forgetsReceipts    fault = "effect receipts are not found"
	losesEffects       fault = "effects are not written"
	losesMoves         fault = "some updates are not written"
	ignoresFence       fault = "a commit does not check the fence"
	ignoresEpoch       fault = "a completion does not check the epoch"
	usesOwnClock       fault = "transactions use the clock of their process"
	losesLeaseCount    fault = "the leases of a trigger are not counted"
	forgetsJobs        fault = "the ids of jobs are not written"
	reordersMessages   fault = "messages are claimed backwards"
	forgetsKeys        fault = "unique keys are not written"
	forgetsTokens      fault = "the tokens of a rate limit are not taken"
	forgetsStreams     fault = "the new stream of a worker is not written"
	forgetsWorkers     fault = "the row of a worker is not found"
	forgetsPlaces      fault = "the keys of named limits are not found"
	overlooksMessages  fault = "the erasure of a tenant does not find the outbox"
	keepsNewJobs       fault = "the rows of new jobs are not deleted"
	reordersNewJobs    fault = "the rows of new jobs are taken backwards"
	forgetsPause       fault = "the pause for new tenants is not found"
)

// faults has a seed that finds each fault. Give a new one 0, and its test says which seed to store.
var faults = map[fault]uint64{
	unknownIsRetryable: 4,
	unknownIsSuccess:   2,
	repeatsUnknown:     4,
	believesGuesses:    17,
	overwrites:         1,
	forgetsRecords:     33,
	forgetsReceipts:    3,
	losesEffects:       1,
	losesMoves:         1,
	ignoresFence:       17,
	ignoresEpoch:       142,
	usesOwnClock:       2,
	losesLeaseCount:    26,
	forgetsJobs:        1,
	forgetsKeys:        1,
	forgetsTokens:      1,
	reordersMessages:   28,
	forgetsStreams:     19,
	forgetsWorkers:     123,
	forgetsPlaces:      7,
	overlooksMessages:  23,
	keepsNewJobs:       14,
	reordersNewJobs:    14,
	forgetsPause:       30,
}

const (
	processes = 4
	messages  = 40
	observers = 2 // processes with an observer, in every other history
	owners    = processes
	lease     = pause * 2 / 3 // of the observer
)

var (
	shop = countersign.Namespace{EventStore: "shop", Name: "eu"}
	log  = eventlog.Log(shop)
	jobs = countersign.Application("shop") // the queue of follow-up work
)

var eventTypes = eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "handled", Schema: []byte("true")}, {ID: "noted", Schema: []byte("true")}}}

// engineOptions are those of a server on which even a small erasure needs several transactions.
var engineOptions = engine.Options{BusyTimeout: time.Minute, Remote: true, MaxDeletes: 2}

// Nothing is lost, and nothing is done twice, whatever happens.
func TestSimulation(t *testing.T) {
	if *seed != 0 {
		if wrong, _ := simulate(t, *seed, none, func(step string) { t.Log(step) }); wrong != "" {
			t.Errorf("seed %d: %s", *seed, wrong)
		}
		return
	}
	started := time.Now()
	var steps atomic.Int64
	t.Run("", func(t *testing.T) {
		for first := range uint64(runtime.GOMAXPROCS(0)) {
			t.Run("", func(t *testing.T) {
				t.Parallel()
				for n := *after + first + 1; n <= *after+*seeds && !t.Failed(); n += uint64(runtime.GOMAXPROCS(0)) {
					if isLeftOut(n) {
						continue
					}
					wrong, made := simulate(t, n, none, nil)
					if steps.Add(made); wrong != "" {
						t.Errorf("seed %d: %s", n, wrong)
					}
				}
			})
		}
	})
	t.Logf("%d histories, from seed %d, with %d steps in %v", *seeds, *after+1, steps.Load(), time.Since(started).Round(time.Millisecond))
}

// isLeftOut reports whether a flag leaves a seed out.
func isLeftOut(seed uint64) bool {
	return *onlyLimits && !isSeedOfLimits(seed) || *onlyTenants && !isSeedOfTenants(seed) ||
		*onlyNewJobs && !isSeedOfNewJobs(seed) || *onlyPauses && !isSeedOfPauses(seed) || *onlyLeasing && !isSeedOfLeasing(seed)
}

// Each planted fault is found. The test searches only if the stored seed no longer finds it.
func TestPlantedFaultsAreFound(t *testing.T) {
	const most = 3000
	for f, stored := range faults {
		t.Run(string(f), func(t *testing.T) {
			t.Parallel()
			if stored != 0 {
				if wrong, _ := simulate(t, stored, f, nil); wrong != "" {
					t.Logf("seed %d: %s", stored, wrong)
					return
				}
			}
			for n := range uint64(most) {
				if wrong, _ := simulate(t, n+1, f, nil); wrong != "" {
					t.Logf("seed %d does not find the fault %q: store seed %d in faults (%s)", stored, f, n+1, wrong)
					return
				}
			}
			t.Errorf("%d histories found nothing wrong", most)
		})
	}
}

// mostSteps is how many steps a history can have. It needs some hundreds, or with a service, jumps of the clock, limits, tenants or new jobs
// some thousands.
func (w *world) mostSteps() int64 {
	if w.serves() || w.hasJumps() || w.historyOfItsOwn() != nil {
		return 20_000
	}
	return 5_000
}

// A world is one history.
type world struct {
	service
	index   *searchIndex
	outbox  *outbox
	remotes []*remoteWorker
	time    jumpingClock
	limits  *limitBooks

	seed   uint64
	fault  fault
	print  func(string)       // nil, or prints each step
	db     *memory.Store      // without faults
	queues [processes][]int   // what is to be delivered to each process
	steps  atomic.Int64       // requests that have reached the database
	calm   atomic.Bool        // nothing goes wrong any more
	giveUp context.CancelFunc // ends all processes
	dice   *caller            // see [world.roll]
	lives  [processes]int     // how often each process was started
	ending sync.WaitGroup     // of [world.end]

	mu       sync.Mutex
	observed map[string]int             // events
	working  map[string]context.Context // of the handlers of occurrences
	observes map[string]bool            // sources whose events are handled at this moment
	answers  map[int]string             // what deliveries have learned, by message

	jobs      map[string]occurrence.Occurrence // as they were committed last
	takeovers map[string]durable.Head          // the last one of each owner

	received  map[string]int    // publications, by their ids
	published map[string]uint64 // the position of the last effect of each owner

	listeners []listener

	notes []string // events without a receipt that were acknowledged
	wrong string
}

// simulate returns what was wrong in the history of a seed, and how many steps it had.
func simulate(t *testing.T, seed uint64, f fault, show func(string)) (wrong string, steps int64) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{
			seed: seed, index: newSearchIndex(), outbox: newOutbox(), fault: f, print: show, dice: &caller{sent: map[string]uint64{}},
			observed: map[string]int{}, observes: map[string]bool{}, working: map[string]context.Context{}, answers: map[int]string{},
			jobs: map[string]occurrence.Occurrence{}, takeovers: map[string]durable.Head{}, received: map[string]int{}, published: map[string]uint64{},
		}
		w.time.offset.Store((int64(seed%3) - 1) * int64(10*time.Minute)) // behind the processes, the same, or ahead
		w.db = memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: w.clock()})
		if run := w.historyOfItsOwn(); run != nil {
			run(t.Context())
			w.showExport(t.Context())
			wrong, steps = w.wrong, w.steps.Load()
			return
		}
		r := rand.New(rand.NewPCG(seed, 0))
		for _, message := range r.Perm(messages) {
			// Most messages come to the process that has their owner, some to another one, and
			// some twice.
			to := message % processes
			if r.IntN(10) == 0 {
				to = r.IntN(processes)
			}
			w.queues[to] = append(w.queues[to], message)
			if r.IntN(5) == 0 {
				to = r.IntN(processes)
				w.queues[to] = append(w.queues[to], message)
			}
		}
		w.prepare(t)
		if w.hasRemoteWorkers() {
			w.recordRemoteJobs(t.Context())
		}
		if w.serves() {
			w.publishOrders()
		}
		w.runProcesses(t.Context())
		if w.serves() {
			w.runLaterDays(t.Context())
		}
		if wrong, steps = w.wrong, w.steps.Load(); wrong == "" {
			wrong = w.check(t.Context(), w.db)
		}
		if wrong == "" && w.hasJumps() {
			w.runJumps(t.Context())
			wrong, steps = w.wrong, w.steps.Load()
		}
		w.showExport(t.Context())
	})
	return wrong, steps
}

// historyOfItsOwn returns what runs in place of the usual processes, or nil.
func (w *world) historyOfItsOwn() func(context.Context) {
	switch {
	case w.hasLimits():
		return w.runLimits
	case w.hasTenants():
		return w.runTenants
	case w.hasNewJobs():
		return w.runNewJobs
	case w.hasPauses():
		return w.runPauses
	case w.hasLeasing():
		return w.runLeasing
	}
	return nil
}

// runProcesses starts each process again after its death, until giveUp is called.
func (w *world) runProcesses(ctx context.Context) {
	w.mu.Lock()
	ctx, w.giveUp = context.WithCancel(ctx)
	w.mu.Unlock()
	var wg sync.WaitGroup
	for n := range processes {
		wg.Go(func() {
			for ; ctx.Err() == nil; w.lives[n]++ {
				w.live(ctx, n)
			}
		})
	}
	wg.Wait()
	w.ending.Wait()
	time.Sleep(2 * pause) // groups without their callers go on
}

// prepare registers the event types and the triggers, and records the job that always fails.
func (w *world) prepare(t *testing.T) {
	ctx, anything := t.Context(), []byte("true")
	_, err := w.db.RegisterEventTypes(ctx, eventTypes)
	require.NoError(t, err)
	if !w.works() {
		return
	}
	for id, s := range settings {
		_, err = w.db.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: id, Schema: anything}}})
		require.NoError(t, err)
		_, err = w.db.ConfigureTrigger(ctx, occurrence.ConfigureTrigger{Scope: jobs, Trigger: id, LiveLeases: s.LiveLeases, AttemptLimit: s.AttemptLimit})
		require.NoError(t, err)
	}
	// In a queue with many triggers, claims use the wake index.
	for i := 0; i < 33 && w.seed%5 == 0; i++ {
		idle := fmt.Sprint("idle ", i)
		_, err = w.db.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: idle, Schema: anything}}})
		require.NoError(t, err)
		_, err = w.db.ConfigureTrigger(ctx, occurrence.ConfigureTrigger{Scope: jobs, Trigger: idle, LiveLeases: 1})
		require.NoError(t, err)
	}
	_, err = occurrence.NewClient(w.db, jobs).Record(ctx, occurrence.Record{Trigger: "poison", IdempotencyID: "poison", Payload: anything})
	require.NoError(t, err)
}

// observers returns how many processes have an observer. Half of the histories have none, because
// they are much shorter.
func (w *world) observers() int { return observers * int(w.seed%2) }

// works reports whether some messages become follow-up work, which is so in every fourth history, and with a service.
func (w *world) works() bool { return w.seed%4 == 2 || w.serves() }

// relays reports whether relays publish the effects of owners, which is so in every fourth history, and with a service.
func (w *world) relays() bool { return w.seed%4 == 0 || w.serves() }

// live is the life of one process: it handles messages until it is killed. Some observe events, too.
func (w *world) live(ctx context.Context, number int) {
	queue := &w.queues[number]
	name := fmt.Sprintf("process %d.%d", number, w.lives[number])
	n := &network{Driver: engine.DriverOf(w.db.Store), world: w}
	db := engine.New(n, engineOptions)
	// The first write of a handle looks for an unfinished import. If the runners raced for that, a seed would not repeat.
	if _, err := db.RegisterEventTypes(w.named(ctx, name), eventTypes); err != nil {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	if w.serves() {
		w.serve(ctx, &wg, &process{Store: db, name: name, network: n}, number)
	}
	if w.hasTypedJobs() {
		w.runTypedJobs(ctx, &wg, &process{Store: db, name: name, network: n}, number)
	}
	if w.hasOutbox() {
		w.runOutbox(ctx, &wg, &process{Store: db, name: name, network: n}, number)
	}
	if w.hasRemoteWorkers() {
		w.serveRemoteWorkers(ctx, &wg, &process{Store: db, name: name, network: n})
	}
	if number < w.observers() {
		observer, err := eventlog.NewObserver(db, w.observe, eventlog.ObserverOptions{Name: "mailer", Sequence: log, Holder: name, Lease: lease, PageSize: 10, Concurrency: 1, Logger: silent})
		if err != nil {
			w.fail("%v", err)
			return
		}
		observing := w.named(ctx, name+" observer")
		wg.Go(func() { _ = observer.Run(observing) })
	}
	if w.works() {
		worker := occurrence.NewWorker(fencedStore{db, w}, jobs, occurrence.WorkerOptions{ID: name, Concurrency: 2, Lease: lease, StopTimeout: time.Millisecond, Logger: silent})
		worker.Handle("handle", func(ctx context.Context, o occurrence.Claimed) error { return w.work(ctx, db, o) })
		worker.Handle("poison", func(context.Context, occurrence.Claimed) error { return errors.New("it always fails") })
		working := w.named(ctx, name+" worker")
		wg.Go(func() { _ = worker.Run(working) })
	}
	if w.relays() {
		relaying := w.named(ctx, name+" relay")
		publisher := relay.New(db, relay.PublisherFunc(w.publish), relay.Options{ID: name, Concurrency: 3, Lease: lease, AttemptLimit: 1000, StopTimeout: time.Millisecond, Logger: silent})
		wg.Go(func() { _ = publisher.Run(relaying) })
	}
	ctx = w.named(ctx, name+" host")
	host := durable.NewHost(fencedStore{db, w}, machine, w.hostOptions())
	grants := map[string]durable.Grant{}
	for delivery := 0; ctx.Err() == nil && !n.isDead(); delivery++ {
		if len(*queue) == 0 {
			time.Sleep(time.Second)
			continue
		}
		message := (*queue)[0]
		var err error
		switch w.wayOf(message) {
		case byWork:
			err = w.record(ctx, db, message)
		case byOwner:
			err = w.commit(ctx, host, grants, message)
		case byReceipt:
			err = w.append(ctx, db, message)
		case byNote:
			err = w.note(ctx, db, message, fmt.Sprintf("%q", fmt.Sprint(name, " delivery ", delivery)))
		}
		if *queue = (*queue)[1:]; err != nil {
			*queue = append(*queue, message)
			w.show("%s could not handle message %d: %v", name, message, err)
			time.Sleep(10 * time.Millisecond)
		}
	}
}

// A way is how a message is handled.
type way int

const (
	byOwner   way = iota // a commit of its owner, with an effect
	byReceipt            // an event with an effect receipt
	byNote               // an event without a receipt: another delivery writes another one
	ways
	byWork // some messages of the second way, if there are workers: follow-up work appends the event
)

func (w *world) wayOf(message int) way {
	of := way(message/owners) % ways
	if of == byReceipt && w.works() && message%2 == 0 {
		return byWork
	}
	return of
}

// The machine notes each message, and asks for one effect. Its state counts the events, and each decision shows it as a latest value.
var machine = durable.Machine[int, int, int]{
	Version: 1,
	Apply:   func(n, _ int) int { return n + 1 },
	Decide: func(n, message int) (durable.Decision[int], error) {
		return durable.Decision[int]{
			Events:  []int{message},
			Effects: []durable.EffectRequest{{ID: fmt.Sprint("effect ", message), Payload: message}},
			Latest:  []durable.LatestState{{Name: "state", Value: n}},
		}, nil
	},
}

// hostOptions gives the hosts of every third history checkpoints.
func (w *world) hostOptions() *durable.HostOptions {
	if w.seed%3 != 0 {
		return nil
	}
	return &durable.HostOptions{Checkpoints: &durable.CheckpointOptions{Every: 1, Version: 1, Logger: silent}}
}

func (w *world) commit(ctx context.Context, host *durable.Host[int, int, int], grants map[string]durable.Grant, message int) error {
	owner := ownerOf(message)
	grant, ok := grants[owner]
	if !ok {
		var err error
		if grant, err = host.Acquire(ctx, owner); err != nil {
			return err
		}
		grants[owner] = grant
	}
	committed, err := host.Handle(ctx, grant, durable.Inbox{ID: fmt.Sprint(message), Fingerprint: w.fingerprint(message)}, message)
	if err != nil {
		if _, stale := errors.AsType[*durable.StaleFenceError](err); stale {
			delete(grants, owner)
		}
		return err
	}
	w.acknowledge(message, committed.AckSafe(), fmt.Sprint("through ", committed.Through))
	return nil
}

// fingerprint binds versions in every other delivery, as during a deployment that switches to them.
func (w *world) fingerprint(message int) []byte {
	body := durable.Payload{SchemaVersion: 2, CodecVersion: 1, Bytes: fmt.Append(nil, message)}
	if w.roll(fmt.Sprint("fingerprint ", message), 2) == 0 {
		return durable.Fingerprint(body.Bytes)
	}
	return durable.FingerprintPayload(body)
}

func ownerOf(message int) string { return fmt.Sprint("owner ", message%owners) }

func (w *world) append(ctx context.Context, db engine.Store, message int) error {
	appended, err := receipt.Append(ctx, db, receipt.AppendWithReceipt{
		AppendEvents: eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{{Type: "handled", Source: ownerOf(message), Content: fmt.Append(nil, message)}}},
		Occurrence:   fmt.Sprint(message), Effect: "event",
	})
	if err != nil {
		return err
	}
	w.acknowledge(message, appended.AckSafe(), fmt.Sprint("event ", appended.Receipt.First))
	return nil
}

// record records follow-up work for a message.
func (w *world) record(ctx context.Context, db engine.Store, message int) error {
	recorded, err := occurrence.NewClient(db, jobs).Record(ctx, occurrence.Record{Trigger: "handle", IdempotencyID: fmt.Sprint(message), Payload: fmt.Append(nil, message)})
	if err != nil {
		return err
	}
	w.acknowledge(message, recorded.AckSafe(), "recorded")
	return nil
}

// work appends the event of a message. Before another worker has the occurrence, the context of the
// first one has ended. (A handler can still be waiting for an answer then.)
func (w *world) work(ctx context.Context, db engine.Store, o occurrence.Claimed) error {
	w.mu.Lock()
	if other := w.working[o.ID]; other != nil && other.Err() == nil && w.wrong == "" {
		w.wrong = fmt.Sprintf("two workers handle occurrence %s at the same time", o.IdempotencyID)
	}
	w.working[o.ID] = ctx
	w.mu.Unlock()
	effect := o.Effect(shop, "event")
	defer func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.working[o.ID] == ctx {
			delete(w.working, o.ID)
		}
	}()
	_, err := receipt.Append(ctx, db, receipt.AppendWithReceipt{
		AppendEvents: eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{{Type: "handled", Source: "worker", Content: o.Payload}}},
		Occurrence:   effect.Occurrence, Effect: effect.Effect, Epoch: effect.Epoch,
	})
	return err
}

// publish receives an effect. Some are received, and the relay learns of an error. Whoever recognises repetitions sees the
// effects of an owner in their order.
func (w *world) publish(_ context.Context, p relay.Publication) error {
	if p.Effect.Kind == messageKind {
		return w.receiveMessage(p)
	}
	if o := w.orders[p.Owner]; o != nil {
		return o.receiveEffect()
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.received[p.ID]++; w.received[p.ID] > 1 {
		return nil
	}
	if last := w.published[p.Owner]; last > p.Effect.AcceptedAt && w.wrong == "" {
		w.wrong = fmt.Sprintf("effect %q of position %d came after one of position %d", p.Effect.ID, p.Effect.AcceptedAt, last)
	}
	if w.published[p.Owner] = p.Effect.AcceptedAt; p.Effect.AcceptedAt%5 == 4 {
		return errors.New("the first attempt fails")
	}
	return nil
}

// note appends an event without a receipt. It may be repeated only while nothing was written.
func (w *world) note(ctx context.Context, db engine.Store, message int, text string) error {
	for {
		appended, err := db.AppendEvents(ctx, eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{{Type: "noted", Source: "host", Content: []byte(text)}}})
		if err == nil {
			w.mu.Lock()
			w.notes = append(w.notes, text)
			w.mu.Unlock()
			w.acknowledge(message, appended.AckSafe(), "noted")
		}
		if ctx.Err() != nil || errors.Is(err, countersign.ErrClosed) || !errors.Is(err, countersign.ErrRetryable) {
			return err
		}
	}
}

// acknowledge says that a delivery was handled, and what it has learned. Every delivery of a
// message must learn the same.
func (w *world) acknowledge(message int, safe bool, answer string) {
	if !safe {
		w.fail("message %d is handled, and not safe to acknowledge", message)
	}
	w.mu.Lock()
	before, known := w.answers[message]
	w.answers[message] = answer
	last := len(w.answers) == messages
	w.mu.Unlock()
	switch {
	case known && before != answer:
		w.fail("one delivery of message %d learned %q, and another one %q", message, before, answer)
	case !known && last:
		w.calmDown()
	}
}

// calmDown ends the faults, and later the processes.
func (w *world) calmDown() {
	w.calm.Store(true)
	w.ending.Go(w.end)
}

// end ends all processes when late workers had their time, and all work is done.
func (w *world) end() {
	defer w.giveUp()
	var unfinished string
	for range 40 {
		time.Sleep(pause)
		unfinished = w.unfinished(context.Background())
		if unfinished == "" {
			return
		}
	}
	w.fail("long after the last fault, %s", unfinished)
}

// unfinished says what is still to do, or returns "".
func (w *world) unfinished(ctx context.Context) string {
	if w.serves() {
		if unfinished := w.unfinishedService(ctx); unfinished != "" {
			return unfinished
		}
	}
	if w.hasTypedJobs() {
		if unfinished := w.unfinishedTypedJobs(ctx); unfinished != "" {
			return unfinished
		}
	}
	if w.hasOutbox() {
		if unfinished := w.unfinishedOutbox(); unfinished != "" {
			return unfinished
		}
		w.checkOrigins(ctx, w.db)
	}
	if unfinished := w.unfinishedRemoteJobs(ctx); unfinished != "" {
		return unfinished
	}
	if status, err := w.db.ReadQueue(ctx, jobs); err != nil || slices.ContainsFunc(status, hasWork) {
		return "jobs are waiting"
	}
	if w.relays() && w.pending(ctx, w.db) > 0 {
		return "effects are pending"
	}
	if w.observers() == 0 {
		return ""
	}
	observer := eventlog.ObserverKey{Sequence: log, Name: "mailer"}
	tail, err := w.db.ReadTail(ctx, eventlog.ReadTail{Sequence: log})
	state, stateErr := w.db.ReadObserver(ctx, observer)
	aside, asideErr := w.db.ReadPartitions(ctx, eventlog.ReadPartitions{Key: observer})
	if errors.Join(err, stateErr, asideErr) != nil || state.Next != tail.Next || len(aside) > 0 {
		return "the observer is behind"
	}
	return ""
}

func hasWork(s occurrence.TriggerStatus) bool {
	return s.Counts[occurrence.Waiting]+s.Counts[occurrence.InProgress] > 0
}

// pending returns how many effects have no receipt.
func (w *world) pending(ctx context.Context, db durable.Store) (n int) {
	for owner := range owners {
		all, err := db.ReadPending(ctx, durable.ReadPending{Owner: ownerOf(owner)})
		if n += len(all); err != nil && !errors.Is(err, countersign.ErrRefused) {
			n++
		}
	}
	return n
}

// observe handles an event. Some fail at first, and some take long. No two runners handle events
// of one source at the same time, and none is left out.
func (w *world) observe(ctx context.Context, d eventlog.Delivery) error {
	w.mu.Lock()
	if w.observes[d.Source] {
		w.wrong = fmt.Sprintf("two events of %q are handled at the same time", d.Source)
	}
	w.observes[d.Source] = true
	w.mu.Unlock()
	var err error
	select {
	case <-time.After(time.Duration(d.Number%4) * lease / 20):
	case <-ctx.Done():
		err = ctx.Err()
	}
	if d.Number%7 == 0 && d.Attempt == 1 && !d.Replay {
		err = errors.New("the first attempt fails")
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.observes, d.Source)
	if err == nil {
		w.observed[string(d.Content)]++
	}
	return err
}

// show prints what happens, if someone wants to see it.
func (w *world) show(format string, args ...any) {
	if w.print != nil {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.print(time.Now().Format("04:05.000000 ") + fmt.Sprintf(format, args...))
	}
}

func (w *world) fail(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.wrong == "" {
		w.wrong = fmt.Sprintf(format, args...)
		if w.print != nil {
			w.print(time.Now().Format("04:05.000000 ") + "wrong: " + w.wrong)
		}
	}
}

// check returns what is wrong with what is stored in the end.
func (w *world) check(ctx context.Context, db *memory.Store) string {
	handled := map[string]int{} // messages by owner
	wanted := map[string]bool{} // contents of events
	for message := range messages {
		switch w.wayOf(message) {
		case byOwner:
			handled[ownerOf(message)]++
		case byReceipt, byWork:
			wanted[fmt.Sprint(message)] = true
		}
	}
	for _, text := range w.notes {
		wanted[text] = true
	}
	for _, o := range w.orderList {
		if o.consumer == onceConsumer && o.effects.Load() > 0 && !o.mayBeErased.Load() {
			wanted[string(o.jobPayload())] = true
		}
	}
	effects := 0
	for owner, n := range handled {
		effects += n
		img, err := durable.Recover(ctx, db, owner)
		if err != nil {
			return fmt.Sprintf("%s: %v", owner, err)
		}
		if len(img.Inbox) != n || len(img.History) != n || len(img.Outbox) != n && !w.serves() && !w.hasOutbox() { // these prune effects
			return fmt.Sprintf("%s has handled %d messages with %d events and %d effects, want %d", owner, len(img.Inbox), len(img.History), len(img.Outbox), n)
		}
	}
	if left := w.pending(ctx, db); w.relays() && (left > 0 || len(w.received) != effects) {
		return fmt.Sprintf("%d effects were published, and %d were not", len(w.received), left)
	}
	if violations, err := storeadmin.Verify(ctx, db.Store, nil); err != nil || len(violations) > 0 {
		return fmt.Sprintf("verify: %+v, %v", violations, err)
	}
	work, err := db.ListOccurrences(ctx, occurrence.ListOccurrences{Scope: jobs})
	if err != nil {
		return err.Error()
	}
	for _, o := range work.Occurrences {
		if order := w.orders[o.IdempotencyID]; order != nil && order.mayBeErased.Load() && o.State == occurrence.Cancelled {
			continue
		}
		if o.State != map[string]occurrence.State{"handle": occurrence.Completed, "poison": occurrence.Quarantined}[o.Trigger] {
			return fmt.Sprintf("occurrence %s is %s after attempt %d, in epoch %d", o.IdempotencyID, o.State, o.Attempt, o.Epoch)
		}
	}
	found := map[string]int{}
	for e, err := range eventlog.Events(ctx, db, eventlog.ReadEvents{Sequence: log}) {
		if err != nil {
			return err.Error()
		}
		found[string(e.Content)]++
	}
	for text := range wanted {
		if found[text] == 0 {
			return fmt.Sprintf("event %q is lost", text)
		}
	}
	for text, n := range found { // notes of unknown outcome can be among them
		if n != 1 {
			return fmt.Sprintf("event %q was written %d times", text, n)
		}
		if w.observed[text] == 0 && w.observers() > 0 {
			return fmt.Sprintf("event %q was not observed", text)
		}
	}
	return ""
}
