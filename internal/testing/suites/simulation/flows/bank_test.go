package flows

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/occurrence"
)

// longestTransit is how long after its function has returned a request can still arrive. The library allows for a minute.
const longestTransit = 55 * time.Second

// indexLag is how long a look-up that lags misses a call.
const indexLag = 5 * time.Minute

var errTimeout = errors.New("simulation: no answer")

// holdText is in each error that a function passes to flow.Hold.
const holdText = "simulation: a bug"

// A bank is all the systems outside. It recognises the key of a Step, and makes a Call as often as it is asked to.
type bank struct {
	accepted   map[string]bool // by key; false if a Step was declined
	acceptedAt map[string]time.Time
	senders    map[string]*roundBooks // of each key
	late       []lateRequest          // in the order in which they were sent
}

// A lateRequest arrives after its sender has given up.
type lateRequest struct {
	request
	key string
	at  time.Time
}

// A request is what a step or an undo asks of the bank, or of the user's own tables.
type request struct {
	run       *run
	statement statement
	effect    *effect
	step      string   // its name in the round
	status    progress // that its function sets, or zero
}

func (req request) isUndo() bool { return flowstore.IsUndo(req.step) }

// undo returns the request that takes this one back. token is from the result that the undo has got.
func (req request) undo(token string) request {
	w := req.run.world
	if token != req.effect.token() {
		w.locked(func() { w.fail("the undo of step %q of %s gets the result %q", req.step, req.run.round, token) })
	}
	req.step = flowstore.UndoName(req.step)
	req.status = progress{}
	return req
}

// begin checks that the function of the request may begin. It needs the world's lock.
func (req request) begin() {
	r := req.run
	b := r.books
	w := r.world
	w.latest = req.statement.id
	r.beginFunction(req.step, req.isUndo())
	if since, isStuck := r.round.stuckSince[req.step]; isStuck && r.claimedAt.After(since) {
		w.fail("%q of %s runs again, though it has held its flow and nobody has retried that", req.step, r.round)
	}
	if req.isUndo() {
		if r.round != b.current() {
			w.fail("%q of %s runs after the end of that round", req.step, r.round)
		}
		r.round.firstUndoAt = cmp.Or(r.round.firstUndoAt, w.Now())
		return
	}
	// A run that was claimed earlier may not know yet.
	isUndoing := !r.round.firstUndoAt.IsZero() && r.claimedAt.After(r.round.firstUndoAt)
	isCancelled := w.mustEndCancelled(b) && r.claimedAt.After(b.cancellation.at)
	switch {
	case isUndoing:
		w.fail("step %q takes %s forward after its undoing has begun", req.step, b.key)
	case isCancelled && (req.statement.kind != keyedKind || !req.effect.wasAwaitable):
		w.fail("step %q of %s is tried after the cancellation", req.step, b.key)
	case w.mustEndCancelled(b) && r.round == b.cancellation.round && req.statement.kind != txKind && !b.cancellation.begun[req.step]:
		w.fail("step %q of %s begins after the cancellation", req.step, b.key)
	}
}

// declare notes what the code says about the effect, because that must count from now on.
func (req request) declare() {
	if req.isUndo() {
		return
	}
	e := req.effect
	e.isKeyed = req.statement.kind == keyedKind
	e.owesUndo = e.owesUndo || req.statement.hasUndo
	e.isIrreversible = e.isIrreversible || req.statement.isIrreversible
}

// write is the function of a Tx. It writes before it fails, so only a rollback keeps the books right.
func (req request) write(tx *userTx) error {
	r := req.run
	w := r.world
	w.mu.Lock()
	defer w.mu.Unlock()
	req.begin()
	tx.onCommit(func() {
		if !req.isUndo() && w.mustEndCancelled(r.books) {
			w.fail("step %q of %s commits after the cancellation", req.step, r.round)
		}
		req.declare()
		w.book(r.round, req.step)
	})
	w.show("%s writes %q of %s: %s", r.name, req.step, r.round, tx.answer)
	switch req.fitted(tx.answer) {
	case granted:
		return nil
	case declined:
		return fmt.Errorf("the rows forbid it: %w", errDeclined)
	}
	return req.failure()
}

// failure returns an error that does not say whether the request has had its effect. It needs the world's lock.
func (req request) failure() error {
	r := req.run
	if !r.world.usesHold || r.world.turns%2 == 0 || r.isDead {
		return errTimeout
	}
	if req.statement.kind != callKind { // there, it is an ordinary error
		r.heldIn = req.step
	}
	return flow.Hold(fmt.Errorf("%s: %w", holdText, errDeclined)) // it hides that final error
}

// writeAndCancel is write for a step, which may also cancel its own flow.
func (req request) writeAndCancel(ctx context.Context, tx *userTx) error {
	req.run.setStatus(req.status)
	err := req.write(tx)
	if !req.statement.cancelsFlow {
		return err
	}
	r := req.run
	b := r.books
	w := r.world
	refusal := definitions[r.role].Ref(r.f.ID()).Cancel(ctx, tx, "the rows say so")
	if isTooLate(refusal) {
		return err
	}
	tx.onCommit(func() {
		w.show("%s cancels itself", b.key)
		if b.cancellation != nil {
			return
		}
		b.cancellation = &cancellation{at: w.Now(), round: r.round, begun: map[string]bool{}}
		for _, e := range r.round.effects {
			b.cancellation.begun[e.step] = true
		}
	})
	return cmp.Or(refusal, err)
}

// fitted returns an answer that the request can get. Once the faults are over, undos succeed.
func (req request) fitted(a answer) answer {
	if a == declined && req.isUndo() && req.run.world.isCalm() {
		return granted
	}
	return a
}

// send is the function of a Step or a Call.
func (req request) send(ctx context.Context, key string) error {
	r := req.run
	w := r.world
	r.setStatus(req.status)
	w.locked(func() {
		if r.isDead {
			return
		}
		req.begin()
		req.declare()
		if before := r.round.keys[req.step]; before != "" && before != key {
			w.fail("step %q of %s has two keys", req.step, r.round)
		}
		if other := w.bank.senders[key]; other != nil && other != r.round {
			w.fail("step %q of %s has a key of %s", req.step, r.round, other)
		}
		r.round.keys[req.step] = key
		w.bank.senders[key] = r.round
	})
	turn := r.awaitTurn(req.step)

	w.mu.Lock()
	defer w.mu.Unlock()
	a := req.fitted(turn.answer)
	w.show("%s sends %q of %s: %s", r.name, req.step, r.round, a)
	switch {
	case r.isDead, a == unheard:
		return req.failure()
	case a == busy && ctx.Err() != nil:
		return ctx.Err()
	case a == busy:
		return flow.NotDone("the bank is busy")
	case a == delayed:
		w.bank.late = append(w.bank.late, lateRequest{request: req, key: key, at: w.Now().Add(turn.transit)})
		return errTimeout
	}
	isAccepted := req.arrive(key, w.Now(), a != declined)
	switch {
	case turn.fate == killedAfter:
		r.kill()
		return errTimeout
	case a == unanswered:
		return req.failure()
	case a == panicked:
		panic("the answer can't be read")
	case !isAccepted:
		return fmt.Errorf("the bank says no: %w", errDeclined)
	}
	return nil
}

// arrive lets the bank decide. isWilling says how, unless it knows the key of a Step.
func (req request) arrive(key string, at time.Time, isWilling bool) (isAccepted bool) {
	w := req.run.world
	isKeyed := req.statement.kind == keyedKind
	if before, isKnown := w.bank.accepted[key]; isKnown && isKeyed {
		return before
	}
	if isWilling {
		w.book(req.run.round, req.step)
		w.bank.acceptedAt[key] = at
	}
	if isWilling || (isKeyed && !req.isUndo()) {
		w.bank.accepted[key] = isWilling
	}
	return isWilling
}

// deliverLate lets the requests arrive whose time has come. The clock can have jumped far past that time.
func (w *world) deliverLate() {
	w.bank.late = slices.DeleteFunc(w.bank.late, func(l lateRequest) bool {
		isDue := !l.at.After(w.Now())
		if isDue {
			l.arrive(l.key, l.at, true)
		}
		return isDue
	})
}

// lookUp says whether a Call has arrived.
func (req request) lookUp(key string) (found bool, err error) {
	r := req.run
	w := r.world
	turn := r.awaitTurn("a look-up")
	w.mu.Lock()
	defer w.mu.Unlock()
	r.functions++
	w.show("%s looks %q of %s up: %s", r.name, req.step, r.round, turn.answer)
	switch {
	case r.isDead, turn.answer == unheard, turn.answer == busy:
		return false, errTimeout
	case turn.answer == declined: // settles nothing
		return false, errDeclined
	case req.statement.mayLag && w.Now().Sub(w.bank.acceptedAt[key]) < indexLag:
		return false, nil
	}
	return w.bank.accepted[key], nil
}

// read is the function of a repeatable step.
func (r *run) read(step string) (int, error) {
	w := r.world
	w.locked(func() {
		if !r.isDead {
			r.beginFunction(step, false)
		}
	})
	turn := r.awaitTurn(step)
	switch turn.answer {
	case granted:
		return turn.number, nil
	case declined:
		return 0, errDeclined
	}
	return 0, errTimeout
}

// poll is the function of a step that asks a supplier. For a flow that is cancelled, the supplier is never ready.
func (r *run) poll(step string) (int, error) {
	w := r.world
	b := r.books
	w.locked(func() {
		if r.isDead {
			return
		}
		r.beginFunction(step, false)
		if w.mustEndCancelled(b) && r.claimedAt.After(b.cancellation.at) {
			w.fail("step %q of %s asks again after the cancellation", step, b.key)
		}
	})
	turn := r.awaitTurn(step)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.show("%s asks in %q of %s: %s", r.name, step, b.key, turn.answer)
	switch {
	case turn.answer == declined:
		return 0, errDeclined
	case turn.answer != granted:
		return 0, errTimeout
	case w.mustEndCancelled(b), !w.isCalm() && turn.number%3 > 0:
		return 0, occurrence.NotYet(time.Hour, errors.New("not in stock"))
	}
	return turn.number, nil
}
