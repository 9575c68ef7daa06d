package outages

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
	"github.com/countersign/countersign/trigger"
)

// maxChecks limits the calls for one request, because a store that polls its context has no last check.
const maxChecks = 300

// fewChecks is the number of checks in a request below which a store may have derived a context of its own.
const fewChecks = 16

// cancelDuringCalls stops each kind of write halfway, and checks that the store holds what the answer says.
//
// A client checks its context before each statement and before the commit. So each call ends the context at one of the
// store's checks that no earlier call has ended it at, until a call meets no new check. That stops a write between any
// two statements, whatever the speed of the machine. The case reads the store before it repeats the request, because
// the repetition could mend what the first call has left.
//
// A store that derives a context of its own checks that one, which the case can't see. Its writes are cancelled after
// delays instead.
func cancelDuringCalls(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	outcomes := map[string]int{}
	for _, kind := range writeKinds {
		if !s.Met.Meets(kind.needs...) {
			continue
		}
		w := &cancelledWrite{parent: s, kind: kind, outcomes: outcomes}
		tried := &triedChecks{tried: map[contextCheck]bool{}}
		checks := 0
		for checks < maxChecks && w.send(tried.endAtNext) {
			checks++
		}
		if checks < fewChecks {
			w.cancelNearCommit(h.LimitRounds(8), h.LimitRounds(32))
		}
		if w.req != nil { // the last call may have left something that only a repetition shows
			w.send(context.WithCancel)
		}
	}
	t.Logf("cancelled requests: %v", outcomes)
	cancelReads(s)
}

// cancelReads ends the context of each kind of read at each of the store's checks. That makes its statements fail one
// after another, and a store must not mistake such a failure for a missing record or for the end of a list.
func cancelReads(s *session.Session) {
	s.Helper()
	for _, req := range s.Samples() {
		switch req.(type) {
		case durable.LoadOwner, durable.ReadHistory, durable.ReadPending, eventlog.ReadEvents, eventlog.ReadTail, model.ReadDefinitions,
			receipt.Key, receipt.ListReceipts, trigger.ReadTriggers, occurrence.ReadOccurrence:
		default:
			continue
		}
		want := s.Model.Ask(deep.Clone(req))
		tried := &triedChecks{tried: map[contextCheck]bool{}}
		for range maxChecks {
			ctx, cancel := tried.endAtNext(s.Context())
			got := session.Ask(ctx, s.Store, deep.Clone(req))
			wasInterrupted := hasEnded(ctx)
			cancel()
			if diff := got.Differs(want); diff != "" && !got.IsTransient() {
				s.Failf(req, "a read that is cancelled halfway must return its whole result or ErrRetryable: %s", diff)
			}
			if !wasInterrupted {
				break
			}
		}
	}
}

// An interruption returns a context that ends by itself during a call.
type interruption func(parent context.Context) (context.Context, context.CancelFunc)

// endAfter ends the context after a delay, which is too short for a timer.
func endAfter(t suite.T, delay time.Duration) interruption {
	return func(parent context.Context) (context.Context, context.CancelFunc) {
		ctx, cancel := context.WithCancel(parent)
		until := time.Now().Add(delay)
		go func() {
			defer cancel()
			defer suite.FailOnPanic(t)
			for ctx.Err() == nil && time.Now().Before(until) {
				runtime.Gosched()
			}
		}()
		return ctx, cancel
	}
}

// A cancelledWrite sends requests of one kind. It sends the same request until that may have been written, and then
// prepares another one under new names.
type cancelledWrite struct {
	parent   *session.Session
	kind     writeKind
	outcomes map[string]int
	prepared int           // how many requests there were
	took     time.Duration // by the last call

	*session.Session     // its model has only the names of req, and the state before req
	req              any // nil if the next call needs a new one
}

// cancelNearCommit cancels calls after a delay that approaches the time of the commit. A cancellation just before the
// commit shows every statement that has run outside of the transaction. Only a fast store gets more than minCalls.
func (w *cancelledWrite) cancelNearCommit(minCalls, maxCalls int) {
	w.parent.Helper()
	const budget = 50 * time.Millisecond
	began := time.Now()
	delay := w.took / 2
	for call := 0; call < minCalls || (call < maxCalls && time.Since(began) < budget); call++ {
		w.send(endAfter(w.parent, delay))
		if isBeforeCommit := w.req != nil; isBeforeCommit {
			delay += delay / 4
		} else {
			delay -= delay / 5
		}
	}
}

// send makes one call, checks what it has left, and reports whether the context ended during the call.
func (w *cancelledWrite) send(interrupt interruption) (wasInterrupted bool) {
	w.parent.Helper()
	if w.req == nil {
		w.prepared++
		w.Session = w.parent.Apart(w.parent.Store)
		w.req = w.kind.prepare(w.Session, fmt.Sprint(w.kind.name, " ", w.prepared))
		w.Model.Name(w.req)
	}
	ctx, cancel := interrupt(w.Context())
	began := time.Now()
	got := session.Ask(ctx, w.Store, deep.Clone(w.req))
	w.took = time.Since(began)
	wasInterrupted = hasEnded(ctx)
	cancel()
	if !wasInterrupted && errors.Is(got.Err, countersign.ErrRetryable) { // an earlier call can have broken a connection
		got = w.UntilAnswered(w.req)
		if errors.Is(got.Err, countersign.ErrRetryable) {
			w.Failf(w.req, "want the request to succeed after earlier calls were cancelled, got %s", got)
		}
	}
	w.outcomes[got.Outcome()]++
	w.check(got)
	return wasInterrupted
}

func (w *cancelledWrite) check(got model.Answer) {
	w.Helper()
	if err := model.CheckKind(got.Err); err != nil {
		w.Failf(w.req, "%v", err)
	}
	after := w.Model.Clone()
	want := after.Ask(deep.Clone(w.req))
	switch claim, isClaim := w.req.(occurrence.ClaimOccurrences); {
	case errors.Is(got.Err, countersign.ErrRetryable):
		w.expect(w.Model, after, got, "nothing of it, because the error is retryable")
		if job := w.claimKeptJob(); job != nil {
			release := occurrence.ReleaseOccurrence{Scope: job.Scope, Lease: job.Lease}
			if diff := w.UntilAnswered(release).Differs(w.Model.Ask(release)); diff != "" {
				w.Failf(release, "%s", diff)
			}
		}
		return
	case errors.Is(got.Err, countersign.ErrUnknownOutcome):
		w.checkUnknown(got, want, after)
	case isClaim && got.Err == nil:
		w.checkClaim(claim, got)
	case got.Differs(want) != "":
		w.Failf(w.req, "a request that is cancelled must succeed, or return ErrRetryable or ErrUnknownOutcome: %s", got.Differs(want))
	default:
		w.expect(after, after, got, "all of it, because the call has succeeded")
	}
	w.req = nil
}

// checkUnknown allows for a commit that is still under way. It becomes visible only once, so if any read differs from
// the state before the request, all later reads must show the state after it.
func (w *cancelledWrite) checkUnknown(got, want model.Answer, after *model.Model) {
	w.Helper()
	if diff := w.Model.UnknownDiffers(w.req, got.Err); diff != "" {
		w.Failf(w.req, "%s", diff)
	}
	switch req := w.req.(type) {
	case occurrence.ClaimOccurrences: // it may have leased any of the jobs, and a repetition is another claim
		w.claimTheRest(req)
		return
	case occurrence.RecordOccurrences: // each record has its own outcome
		w.UntilAnswered(w.req)
	default:
		isWritten := w.difference(w.Model, after) != ""
		if isWritten {
			w.expect(after, after, got, "all of it or nothing")
		}
		w.claimKeptJob()
		again := w.UntilAnswered(w.req)
		diff := again.Differs(after.Clone().Ask(deep.Clone(w.req)))
		if diff != "" && (isWritten || again.Differs(want) != "") {
			w.Failf(w.req, "the answer was %s; after repeating the request: %s", got, diff)
		}
	}
	w.expect(after, after, got, "all of it, because the request was repeated")
}

// claimKeptJob claims the job of a namespace whose deletion was cancelled, because a job that can still be read may
// have lost the state of its queue. It returns nil for any other request, and if the job has been deleted after all.
func (w *cancelledWrite) claimKeptJob() *occurrence.Claimed {
	w.Helper()
	ns, isDrop := w.req.(countersign.Namespace)
	if !isDrop || !w.Met.Meets(suite.NeedJobs) {
		return nil
	}
	claim := occurrence.ClaimOccurrences{Scope: ns.Scope(), Worker: "w"}
	read := occurrence.ReadOccurrence{Scope: claim.Scope, ID: w.Model.List(claim.Scope, "", "")[0].ID}
	for began := time.Now(); time.Since(began) < suite.Patience(w); time.Sleep(10 * time.Millisecond) {
		// A claim can pass over a job that the cancelled call has still locked.
		if taken, _ := w.UntilAnswered(claim).Value.([]occurrence.Claimed); len(taken) > 0 {
			w.Model.Ask(claim)
			return &taken[0]
		}
		if model.Is[*occurrence.UnknownOccurrenceError](w.UntilAnswered(read).Err) {
			return nil
		}
	}
	w.Failf(w.req, "the deletion of a namespace was cancelled halfway. Its job is still there, but can no longer be claimed")
	return nil
}

// checkClaim claims until it has all the jobs. A claim can pass over jobs that a cancelled claim has still locked, but
// not for ever, as it would if that claim had used up the tokens of the rate limit.
func (w *cancelledWrite) checkClaim(claim occurrence.ClaimOccurrences, got model.Answer) {
	w.Helper()
	left := claim.Max
	for began := time.Now(); ; got = w.UntilAnswered(claim) {
		taken, _ := got.Value.([]occurrence.Claimed)
		if got.Err != nil || len(taken) > 0 {
			if diff := got.Differs(w.Model.AskRivalClaim(claim, taken)); diff != "" {
				w.Failf(claim, "%s", diff)
			}
		}
		w.expect(w.Model, w.Model, got, "a lease for exactly the jobs that it has returned")
		if left -= len(taken); left == 0 {
			return
		}
		if time.Since(began) > suite.Patience(w) {
			w.Failf(claim, "want %d more jobs, got none. A claim that was cancelled must use no token of a rate limit", left)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// claimTheRest claims until each token of the rate limit has begun an attempt, in this claim or in one whose outcome is
// unknown.
func (w *cancelledWrite) claimTheRest(claim occurrence.ClaimOccurrences) {
	w.Helper()
	jobs := w.Model.List(claim.Scope, "", "")
	for began := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		w.UntilAnswered(claim)
		claims := 0
		for _, job := range jobs {
			read := occurrence.ReadOccurrence{Scope: claim.Scope, ID: job.ID}
			stored, _ := w.UntilAnswered(read).Value.(occurrence.Occurrence)
			claims += int(stored.Epoch)
		}
		if claims >= len(jobs) {
			return
		}
		if time.Since(began) > suite.Patience(w) {
			w.Failf(claim, "a claim was cancelled halfway.\nWanted: a lease for each of the %d tokens of the rate limit.\nFound: %d leases.",
				len(jobs), claims)
		}
	}
}

// expect fails unless the store is in a state. The model named has all names that the request writes.
func (w *cancelledWrite) expect(state, named *model.Model, got model.Answer, wanted string) {
	w.Helper()
	if diff := w.difference(state, named); diff != "" {
		w.Failf(w.req, "%s was cancelled halfway, and returned %s.\nWanted: %s.\nFound: %s", w.kind.name, got, wanted, diff)
	}
}

// difference describes the first read whose answer differs from a state, or returns "".
func (w *cancelledWrite) difference(state, named *model.Model) string {
	_, isClaim := w.req.(occurrence.ClaimOccurrences)
	for _, read := range w.reads(named) {
		if _, isSettings := read.(countersign.Scope); isSettings && isClaim { // the model knows no rate limits
			continue
		}
		if diff := w.UntilAnswered(read).Differs(state.Clone().Ask(read)); diff != "" {
			return model.Describe(read) + ": " + diff
		}
	}
	return ""
}

// reads returns the requests that show what the write has left, and change nothing.
func (w *cancelledWrite) reads(named *model.Model) []any {
	switch req := w.req.(type) {
	case countersign.Namespace: // only the model before the request knows the jobs
		return append(w.Model.ReadsFor(w.Met), askForNames(eventlog.Sequence{Namespace: req, Name: sample.Orders.Name}))
	case eventlog.AppendEvents:
		return append(named.ReadsFor(w.Met), askForNames(req.Sequence))
	}
	return named.ReadsFor(w.Met)
}

// A contextCheck is one call of a context's Done or Err during a request. It is known by its call stack, and by how
// often that stack has come up in the request. A plain count would not do: the goroutines of a database's client check
// the context too, at times that vary, so a count could skip the check before a commit.
type contextCheck struct {
	stack      callStack
	repetition int
}

type callStack [32]uintptr

// triedChecks are the checks at which a context has ended. It is safe for concurrent use.
type triedChecks struct {
	mu    sync.Mutex
	tried map[contextCheck]bool
}

// endAtNext returns a context that ends at the first check which has not been tried.
func (t *triedChecks) endAtNext(parent context.Context) (context.Context, context.CancelFunc) {
	c := &checkedContext{checks: t, repetitions: map[callStack]int{}}
	c.Context, c.cancel = context.WithCancel(parent)
	return c, c.cancel
}

// A checkedContext is the context of [triedChecks.endAtNext].
type checkedContext struct {
	context.Context
	cancel context.CancelFunc
	checks *triedChecks

	// These are guarded by checks.mu.
	repetitions map[callStack]int
	isEnding    bool
}

// hasEnded reports whether a context has ended. It does not count as a check of the store's.
func hasEnded(ctx context.Context) bool {
	if checked, isChecked := ctx.(*checkedContext); isChecked {
		ctx = checked.Context
	}
	return ctx.Err() != nil
}

// endIfUntried cancels without the lock, because a cancellation can call Done or Err again.
func (c *checkedContext) endIfUntried() {
	var stack callStack
	runtime.Callers(2, stack[:])
	if c.noteCheck(stack) {
		c.cancel()
	}
}

// noteCheck reports whether this check or an earlier one was untried. The goroutine of an earlier one may not have
// cancelled yet, and the request must not slip past its remaining checks meanwhile.
func (c *checkedContext) noteCheck(stack callStack) (isEnding bool) {
	c.checks.mu.Lock()
	defer c.checks.mu.Unlock()
	check := contextCheck{stack, c.repetitions[stack]}
	c.repetitions[stack]++
	if !c.isEnding && !c.checks.tried[check] && c.Context.Err() == nil {
		c.checks.tried[check] = true
		c.isEnding = true
	}
	return c.isEnding
}

// Done implements [context.Context].
func (c *checkedContext) Done() <-chan struct{} {
	c.endIfUntried()
	return c.Context.Done()
}

// Err is two checks, so that the context can also end just after the store has found it alive.
func (c *checkedContext) Err() error {
	c.endIfUntried()
	err := c.Context.Err()
	c.endIfUntried()
	return err
}
