package flows

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

// mostTurns is how long a history can be. Most need less than a hundred.
const mostTurns = 3000

// A world is one history. Its own goroutine makes all random choices, and begins to act only when all others are blocked. It keeps
// the lock meanwhile, so that those whom it wakes wait for it.
type world struct {
	author
	ctx   context.Context
	print func(string) // nil, or prints what happens
	db    *memory.Store
	ahead atomic.Int64 // how far the store's clock is ahead of that of the processes

	rates       rates
	turns       int
	calmFrom    int  // the turn in which the faults end
	hasJustLost bool // the last turn has lost a request or a reply
	isPoisoned  bool // each function kills its process, until an operator has seen that

	givesUp  bool // all flows have GivesUp
	usesHold bool // functions return some of their errors through flow.Hold

	versions []version
	deployed version
	checkers map[build]*process

	running sync.WaitGroup
	flows   []*flowBooks // that were listed, in the order of their jobs

	cleanUps []occurrence.Occurrence // as they were listed last

	mu           sync.Mutex
	processes    []*process
	waiters      []*waiter
	bank         bank
	books        map[string]*flowBooks
	cleaned      map[countersign.Subject][]cleanUpCall // by the flow's job
	latest       int                                   // the id of the statement whose function has begun last
	claims       int
	claimsBefore int  // as of the last time that a worker was started for a flow that was due; -1 after time has passed
	hasCommitted bool // a process, since the last audit
	isCheckDue   bool // the next run is compared with flow.Check
	wrong        string
}

// rates say how many of a hundred turns have each kind of trouble. They differ between histories, so that rare ones can meet.
type rates struct {
	crash, loss, stall, stop, trouble, decline int
	deploy, cancel, signal, meddle, parallel   int
	dismiss, old                               int // only beside long flows; old is for signals without an entry in the inbox
}

func drawRates(r *rand.Rand) rates {
	return rates{
		crash: pick(r, 0, 3, 10), loss: pick(r, 0, 4, 12), stall: pick(r, 0, 0, 5), stop: pick(r, 0, 0, 5),
		trouble: pick(r, 0, 25, 60), decline: pick(r, 0, 10, 30),
		deploy: pick(r, 0, 5, 12), cancel: pick(r, 0, 0, 6), signal: pick(r, 0, 6), meddle: pick(r, 0, 0, 3), parallel: 10,
	}
}

// simulate returns what was wrong in the history of a seed, and how many turns it had. show can be nil.
func simulate(t *testing.T, seed uint64, show func(string)) (wrong string, turns int) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t.Context(), seed, show)
		w.startOrders()
		w.run()
		w.endProcesses()
		if w.wrong == "" {
			w.checkEnd()
		}
		w.showExport()
		wrong = w.wrong
		turns = w.turns
	})
	return wrong, turns
}

func newWorld(ctx context.Context, seed uint64, show func(string)) *world {
	r := rand.New(rand.NewPCG(seed, 0))
	w := &world{
		author: author{Rand: r, irreversible: map[int]bool{}, notClosing: map[int]bool{}}, ctx: ctx, print: show, rates: drawRates(r),
		checkers: map[build]*process{}, books: map[string]*flowBooks{}, claimsBefore: -1,
		bank: bank{accepted: map[string]bool{}, acceptedAt: map[string]time.Time{}, senders: map[string]*roundBooks{}},
	}
	w.db = memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: w})
	switch n := w.IntN(30); {
	case n == 0:
		w.deepest = piece
	case n < 7:
		w.deepest = part
	}
	w.isLong = w.oneIn(2)
	if w.isLong && w.oneIn(5) {
		w.deepest = max(w.deepest, part)
	}
	w.drawRounds()
	if w.isLong {
		w.rates.signal = pick(r, 0, 6, 15)
		w.rates.dismiss = pick(r, 0, 5)
		w.rates.parallel = pick(r, 10, 60)
		w.rates.old = pick(r, 0, 0, 30)
	}
	w.calmFrom = 10 + w.IntN(40*int(w.deepest+1)+20*(w.rounds[order]-1))
	w.isPoisoned = w.oneIn(200)
	options := rand.New(rand.NewPCG(seed, 1)) // a source of their own, so that the other histories keep their seeds
	w.givesUp = options.IntN(4) == 0 && !w.isPoisoned
	w.usesHold = options.IntN(4) == 0
	w.cleaned = map[countersign.Subject][]cleanUpCall{}
	w.addVersion(w.firstVersion())
	return w
}

// Now is the store's clock.
func (w *world) Now() time.Time { return time.Now().Add(time.Duration(w.ahead.Load())) }

func (w *world) isCalm() bool { return w.turns >= w.calmFrom }

// strikes reports whether trouble with this rate comes now.
func (w *world) strikes(rate int) bool { return !w.isCalm() && w.IntN(100) < rate }

// startOrders starts one flow, or seldom two with one order key.
func (w *world) startOrders() {
	keys := []string{"a"}
	orderKey := ""
	if w.deepest == order && w.oneIn(12) {
		keys = append(keys, "b")
		orderKey = "customer"
	}
	for _, key := range keys {
		_, err := w.definitionOf(order).Start(w.ctx, w.db, note{Flow: key}, &occurrence.RecordOptions{ID: key, OrderKey: orderKey})
		w.must(err)
	}
}

// run gives turns until all flows have ended, or something is wrong.
func (w *world) run() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for ; w.turns < mostTurns; w.turns++ {
		w.yield(func() {})
		if w.hasCommitted && w.isLong {
			w.auditAll()
		}
		w.ahead.Add(int64(time.Millisecond)) // so that times say what came first
		w.deliverLate()
		if w.wrong != "" {
			return
		}
		waiting := w.nextWaiter()
		isIdle := waiting == nil && !w.isBackingOff()
		switch {
		case w.interfere(isIdle):
		case waiting != nil:
			w.giveTurn(waiting)
		case !isIdle:
			w.sleep(time.Second)
		case !w.moveOn():
			return
		}
	}
	w.yield(func() {})
	w.fail("long after the last fault, these flows have not ended: %s", w.describeUnfinished())
}

// moveOn does what is needed when no process can go on. It returns false if nothing is left to do.
func (w *world) moveOn() bool {
	unfinished := w.listUnfinished()
	hasCleanUp, isCleanUpDue := w.tendCleanUps()
	if len(unfinished) == 0 && !hasCleanUp && len(w.waiters) == 0 && len(w.bank.late) == 0 {
		return false
	}
	hasFoundNothing := w.claims == w.claimsBefore // as behind an order key
	if (isCleanUpDue || slices.ContainsFunc(unfinished, w.isDue)) && !hasFoundNothing {
		w.claimsBefore = w.claims
		w.startWorker()
		return true
	}
	w.claimsBefore = -1
	histories := make([]flowstore.History, len(unfinished))
	for i, b := range unfinished {
		histories[i] = w.historyOf(b)
		w.checkWaiting(b, histories[i])
	}
	if w.oneIn(20) {
		w.checkStatus(unfinished)
	}
	for i, b := range unfinished {
		if w.provokeOpenStep(b, histories[i]) {
			return true
		}
	}
	if !w.strikes(40) && w.help(unfinished, histories) {
		return true
	}
	w.advance(w.nextTime(unfinished))
	return true
}

// dueAt returns from when on a flow can be claimed.
func dueAt(job occurrence.Occurrence) time.Time {
	if job.State == occurrence.InProgress {
		return job.LeaseUntil
	}
	return job.DueAt
}

func (w *world) isDue(b *flowBooks) bool { return !dueAt(b.job).After(w.Now()) }

// nextTime returns when the next flow is due, or somewhat later. All held flows are due by then.
func (w *world) nextTime(unfinished []*flowBooks) time.Time {
	now := w.Now()
	var next time.Time
	for _, b := range unfinished {
		if !b.job.HeldSince.IsZero() {
			return now.Add(occurrence.LongestRetry)
		}
		at := dueAt(b.job)
		isForEver := at.Sub(now) > 365*24*time.Hour
		if at.After(now) && !isForEver && (next.IsZero() || at.Before(next)) {
			next = at
		}
	}
	if next.IsZero() {
		return now.Add(time.Minute)
	}
	if w.isCalm() {
		return next.Add(occurrence.LongestRetry)
	}
	return next.Add(pick(w.Rand, 0, 20*time.Second, time.Minute, occurrence.LongestRetry))
}

// startWorker lets a process with the deployed code handle what is due.
func (w *world) startWorker() {
	for _, p := range w.processes {
		if p.code.build == w.deployed.build && !p.isBusy && !p.isDead && !p.isStopping {
			p.work(w.ctx)
			return
		}
	}
	w.newProcess(w.deployed).work(w.ctx)
}

// endProcesses leaves no goroutine behind.
func (w *world) endProcesses() {
	synctest.Wait()
	w.locked(func() {
		for _, p := range w.processes {
			p.isDead = true
			p.stop()
		}
		for len(w.waiters) > 0 {
			w.release(w.waiters[0], turn{fate: killedBefore, answer: unheard})
		}
	})
	w.running.Wait()
	synctest.Wait()
}

// listUnfinished reads all jobs into the books, and returns the flows that have not ended.
func (w *world) listUnfinished() (unfinished []*flowBooks) {
	page, err := w.db.ListOccurrences(w.ctx, occurrence.ListOccurrences{Scope: queue})
	w.must(err)
	w.cleanUps = nil
	for _, job := range page.Occurrences {
		if jobstep.IsCleanUp(job.Trigger) {
			w.cleanUps = append(w.cleanUps, job)
			continue
		}
		at := slices.IndexFunc(w.flows, func(b *flowBooks) bool { return b.job.ID == job.ID })
		if at < 0 {
			at = len(w.flows)
			w.flows = append(w.flows, w.meet(job))
		}
		b := w.flows[at]
		b.job = job
		if job.State == occurrence.Quarantined {
			w.fail("%s is quarantined: %s", b.key, job.LastError)
		}
		if job.EndedAt.IsZero() {
			unfinished = append(unfinished, b)
		}
	}
	return unfinished
}

// meet returns the books of a job that is listed for the first time.
func (w *world) meet(job occurrence.Occurrence) *flowBooks {
	var input note
	w.must(json.Unmarshal(job.Payload, &input))
	r := order
	for definitions[r].Trigger() != job.Trigger {
		r++
	}
	b := w.booksOf(w.keyOf(r, input, job.IdempotencyID))
	if b.job.ID != "" {
		w.fail("%s was started twice", b.key)
	}
	b.role = r
	_, step, _ := jobstep.ParseChildID(job.IdempotencyID)
	b.startedIn, _ = flowstore.ParseStepKey(step)
	b.owesUndo = input.OwesUndo
	return b
}

// historyOf returns what operators can see of a flow, and audits that.
func (w *world) historyOf(b *flowBooks) flowstore.History {
	job, err := w.db.ReadOccurrence(w.ctx, occurrence.ReadOccurrence{Scope: queue, ID: b.job.ID})
	w.must(err)
	history, err := flowstore.Decode(job.Receipts)
	w.must(err)
	w.audit(b, job, history)
	return history
}

func (w *world) describeUnfinished() (text string) {
	for _, b := range w.listUnfinished() {
		text += fmt.Sprintf("\n%s is %s, waits for %q, and has the error %q", b.key, b.job.State, b.job.WaitsFor, b.job.LastError)
	}
	return text
}

// yield gives the lock up while do runs, and until the other goroutines are blocked again.
func (w *world) yield(do func()) {
	w.mu.Unlock()
	defer w.mu.Lock()
	do()
	synctest.Wait()
}

// sleep lets time pass for the processes too.
func (w *world) sleep(length time.Duration) { w.yield(func() { time.Sleep(length) }) }

func (w *world) locked(do func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	do()
}

// show prints what happens, if someone wants to see it.
func (w *world) show(format string, args ...any) {
	if w.print != nil {
		w.print(fmt.Sprintf("%4d ", w.turns) + fmt.Sprintf(format, args...))
	}
}

// fail notes the first thing that is wrong.
func (w *world) fail(format string, args ...any) {
	if w.wrong == "" {
		w.wrong = fmt.Sprintf(format, args...)
	}
}

// must fails after an error of a request that meets no faults.
func (w *world) must(err error) {
	if err != nil {
		w.fail("%v", err)
	}
}
