package flows

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
)

const mostVersions = 4

func (w *world) addVersion(v version) {
	v.build = build{number: len(w.versions)}
	w.versions = append(w.versions, v)
	w.deployed = v
	for r, handler := range v.handlers {
		for _, s := range handler {
			w.show("version %d of %s: %v", v.number, definitions[r].Trigger(), s)
		}
	}
}

// deploy rolls out new code or an earlier version. Processes that are at work stop, crash, or go on with what they have.
func (w *world) deploy() {
	if len(w.versions) >= mostVersions || (len(w.versions) > 1 && w.oneIn(2)) {
		w.deployed = pick(w.Rand, w.versions...)
		w.show("version %d is deployed again", w.deployed.number)
	} else {
		w.deployChange()
	}
	w.isCheckDue = w.oneIn(2)
	for _, p := range w.processes {
		if p.isBusy && !p.isDead {
			pick(w.Rand, p.shutDown, p.kill, func() {})()
		}
	}
}

// deployOptions deploys code in which a flow's Step has other options. It returns false if the deployed code has no such Step, or
// already has those options.
func (w *world) deployOptions(b *flowBooks, step flowstore.Step, redeclare func(*statement)) bool {
	e := b.current().byStep[step.Name]
	code := w.versions[w.deployed.number]
	handler := slices.Clone(code.handlers[b.role])
	at := slices.IndexFunc(handler, func(s statement) bool { return e != nil && s.id == e.statement && s.kind == keyedKind })
	if at < 0 {
		return false
	}
	before := handler[at].String()
	redeclare(&handler[at])
	if handler[at].String() == before {
		return false
	}
	code.handlers[b.role] = handler
	w.show("a deployment %s", changeOptions)
	w.addVersion(code)
	return true
}

// deployChange also checks that Since and Removed keep the code matching each history that it matched before.
func (w *world) deployChange() {
	before := w.versions[w.deployed.number]
	after, c := w.revise(before, w.latest)
	w.show("a deployment %s", c)
	w.addVersion(after)
	if c != addGuarded && c != removeDeclared {
		return
	}
	check := func(code version) (all []flow.Held) {
		w.yield(func() { all = w.check(code) })
		return all
	}
	for _, held := range check(w.deployed) {
		if c == removeDeclared && w.isHeldAfterRemovedFailure(held, after) {
			continue
		}
		isSame := func(other flow.Held) bool { return other.ID == held.ID }
		if strings.Contains(held.Reason, "does not match") && !slices.ContainsFunc(check(before), isSame) {
			w.fail("a deployment that %s holds %s: %s", c, held.ID, held.Reason)
		}
	}
}

// isHeldAfterRemovedFailure reports whether the error of a removed step has ended a flow's handler, which has then made a deferred
// step. The new code would go on with other steps first, so the flow is rightly held.
func (w *world) isHeldAfterRemovedFailure(held flow.Held, code version) bool {
	for _, b := range w.books {
		if b.job.IdempotencyID != held.ID {
			continue
		}
		hasRemovedFailure := func(s statement) bool { return s.isRemoved && b.current().hasFailedStatement(s) }
		isUnasked := func(s statement) bool {
			return s.isDeferred && strings.Contains(held.Reason, `The history has "`+s.name+".")
		}
		handler := code.handlers[b.role]
		return slices.ContainsFunc(handler, hasRemovedFailure) && slices.ContainsFunc(handler, isUnasked)
	}
	return false
}

// hasFailedStatement reports whether a handler has seen a final error of a statement, or whether the statement is one.
func (rb *roundBooks) hasFailedStatement(s statement) bool {
	if s.kind == failKind {
		return !s.isSkippedIn(rb.number)
	}
	for pass := range s.times {
		if rb.hasFailed[s.nameIn(pass)] {
			return true
		}
	}
	return false
}

// deployNext tries the next version for flows that are held, with its mistakes repaired.
func (w *world) deployNext() {
	w.isPoisoned = false // runs that end with a mismatch can keep the crashes from adding up
	w.deployed = w.versions[(w.deployed.number+1)%len(w.versions)]
	w.deployed.isFixed = true
	w.show("version %d is deployed with its mistakes repaired", w.deployed.number)
}

// A readOnlyDriver is that of flow.Check.
type readOnlyDriver struct{ driver.Driver }

func (readOnlyDriver) Transact(context.Context, func(context.Context, driver.Tx) error) error {
	return errors.New("simulation: Check writes")
}

// check returns the flows that a version would hold. The caller does not have the world's lock.
func (w *world) check(code version) []flow.Held {
	var checker *process
	w.locked(func() {
		if w.checkers[code.build] == nil {
			p := &process{world: w, name: "the checker", code: code, isChecker: true, claim: &claim{}}
			p.open(readOnlyDriver{engine.DriverOf(w.db.Store)})
			w.checkers[code.build] = p
		}
		checker = w.checkers[code.build]
	})
	held, err := flow.Check(w.ctx, checker.worker)
	w.locked(func() { w.must(err) })
	return held
}

// A claim is what is known about one run of a worker.
type claim struct {
	id         string // of the flow; empty in a check
	claimedAt  time.Time
	functions  int    // of steps, undos and look-ups that have begun
	hasNested  bool   // an undo has asked for a step
	heldIn     string // the Step, Tx or undo whose function has returned flow.Hold
	isMismatch bool   // the run has ended because its code does not match
	lastStep   string // the one step whose function has begun since the worker was told to stop
}

// watch is the workers' middleware. It compares some runs with what flow.Check says just before them.
func (p *process) watch(next occurrence.Handler) occurrence.Handler {
	w := p.world
	return func(ctx context.Context, job occurrence.Claimed) error {
		if jobstep.IsCleanUp(job.Trigger) {
			w.locked(func() { w.claims++ })
			return next(ctx, job)
		}
		c := &claim{id: job.IdempotencyID, claimedAt: w.Now()}
		var isCompared bool
		var transactions int
		w.locked(func() {
			w.show("%s runs %s in epoch %d", p.name, shortID(job.IdempotencyID), job.Epoch)
			p.claim = c
			w.claims++
			hasCrashedTooOften := job.Attempt-job.UncountedAttempts > occurrence.DefaultAttemptLimit
			isCompared = (w.isCheckDue || w.claims%16 == 0) && !p.failsRead && !p.isStopping && !hasCrashedTooOften
			w.isCheckDue = false
			transactions = p.transactions
		})
		var predicted string
		if isCompared {
			predicted = reasonFor(job, w.check(p.code))
		}
		err := next(ctx, job)
		w.locked(func() {
			w.show("%s has run it: %s", p.name, firstLine(fmt.Sprint(err)))
			c.isMismatch = strings.Contains(fmt.Sprint(err), "does not match")
			if c.hasNested && !strings.Contains(fmt.Sprint(err), "nest") {
				w.fail("an undo of %s has asked for a step, and the run ends with: %v", job.IdempotencyID, err)
			}
			if c.heldIn != "" && strings.Contains(fmt.Sprint(err), holdText) && !strings.Contains(fmt.Sprint(err), "is held") {
				w.fail("%q of %s has returned Hold, and the run ends with: %v", c.heldIn, job.IdempotencyID, err)
			}
			if isCompared {
				w.compareRun(job, predicted, c, p.transactions > transactions, err)
			}
		})
		return err
	}
}

func reasonFor(job occurrence.Claimed, all []flow.Held) string {
	for _, held := range all {
		if held.ID == job.IdempotencyID {
			return firstLine(held.Reason) // a stack can follow
		}
	}
	return ""
}

// compareRun checks a run against the reason that Check has predicted, or "". Check can't know what follows a new step.
func (w *world) compareRun(job occurrence.Claimed, predicted string, c *claim, hasWritten bool, err error) {
	actual := fmt.Sprint(err)
	switch {
	case predicted != "" && c.functions > 0:
		w.fail("%s makes a step, though Check has said: %s", job.IdempotencyID, predicted)
	case c.functions > 0, hasWritten:
	case predicted != "" && !strings.Contains(actual, predicted):
		w.fail("the run of %s ends with %q, though Check has said: %s", job.IdempotencyID, actual, predicted)
	case predicted == "" && strings.Contains(actual, "is held"):
		w.fail("Check has not said of %s: %s", job.IdempotencyID, actual)
	}
}

func firstLine(text string) string {
	line, _, _ := strings.Cut(text, "\n")
	return line
}

// shortID leaves out most of a parent's id.
func shortID(id string) string { return id[max(strings.Index(id, "/")-4, 0):] }
