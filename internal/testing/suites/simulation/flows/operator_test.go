package flows

import (
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
)

const operator = "operator"

// help does for each flow what it waits for, if that is not its time. It reports whether a flow may be due now.
func (w *world) help(unfinished []*flowBooks, histories []flowstore.History) (hasWoken bool) {
	needsOtherCode := false
	for i, b := range unfinished {
		history := histories[i]
		wait := currentWait(b.job, history)
		switch {
		case b.job.State != occurrence.Waiting:
		case wait != nil && wait.Signal != "" && (w.oneIn(2) || w.isCalm()):
			w.signal(b, pick(w.Rand, lastStep(history).AwaitedSignals()...))
			hasWoken = true
		case strings.Contains(b.job.LastError, "can't overlap or nest") && !w.deployed.isFixed: // each attempt would be in doubt again
			needsOtherCode = true
		case w.resolveCall(b, history):
			hasWoken = true
		case b.job.HeldSince.IsZero():
		case w.repair(b, history):
			hasWoken = true
		default:
			b.current().isSettled = history.IsIrreversible
			needsOtherCode = true
		}
	}
	if needsOtherCode && !hasWoken && len(w.waiters) == 0 {
		w.deployNext()
	}
	return hasWoken
}

// resolveCall says by the books whether a call in doubt has happened, once no request is under way.
func (w *world) resolveCall(b *flowBooks, history flowstore.History) (isResolved bool) {
	if len(w.waiters) > 0 || len(w.bank.late) > 0 {
		return false
	}
	for _, step := range history.Steps {
		if step.Outcome != nil || step.Call.State != jobstep.Open {
			continue
		}
		e := b.current().byStep[step.Name]
		if e.hasLookUp && !w.strikes(20) {
			return false
		}
		record, err := w.db.GetEvidence(w.ctx, jobstep.CallKey(b.job.ID, step.Key()))
		w.must(err)
		resolution := ack.Resolution{Record: record, Operator: operator, Absent: !b.current().isDone(step.Name)}
		if !resolution.Absent {
			resolution.Evidence = e.token()
		}
		if !resolution.Absent && !flowstore.IsUndo(step.Name) {
			resolution.Evidence = w.resultOf(e)
		}
		_, err = ack.Resolve(w.ctx, w.db, resolution)
		w.show("an operator resolves %q of %s, which is absent: %t: %v", step.Name, b.key, resolution.Absent, err)
		if _, isReserved := errors.AsType[*ack.ReservedError](err); !isReserved {
			w.must(err)
		}
		return err == nil
	}
	return false
}

func (w *world) resultOf(e *effect) string {
	text, err := json.Marshal(eitherResult{}.with(e.token()))
	w.must(err)
	return string(text)
}

// repair does what the reason of a held flow asks an operator to do. It returns false if the flow needs other code.
func (w *world) repair(b *flowBooks, history flowstore.History) bool {
	if b.job.Attempt-b.job.UncountedAttempts >= occurrence.DefaultAttemptLimit {
		w.isPoisoned = false
		w.retry(b, history)
		return true
	}
	if !strings.Contains(b.job.LastError, "its outcome") {
		return false
	}
	for _, step := range history.Steps {
		isNamed := strings.Contains(b.job.LastError, strconv.Quote(step.Name)) || flowstore.IsUndo(step.Name)
		isOpen := step.Outcome == nil
		isReplaced := slices.ContainsFunc(history.Steps, func(other flowstore.Step) bool { return other.Name == flowstore.UndoName(step.Name) })
		isFailedUndo := flowstore.IsUndo(step.Name) && !isOpen && !step.HasSucceeded() && !isReplaced
		isExhausted := isOpen && !step.IsInDoubt() && (step.IsStuck || step.Attempts >= attempts)
		switch {
		case !isNamed:
			continue
		case isFailedUndo && w.oneIn(2):
			w.retry(b, history)
		case isFailedUndo, step.Child != nil && isOpen && step.Child.IsLost:
			w.writeOffChild(b, step)
		case isExhausted && w.oneIn(2):
			w.retry(b, history)
		case isExhausted:
			w.finishByHand(b, step)
		default:
			continue
		}
		return true
	}
	return false
}

// decide carries out an operator's decision about a flow.
func (w *world) decide(b *flowBooks, d ops.Decision) {
	w.show("an operator decides about %s: %s %s %s%s", b.key, d.Action, d.Step, d.Result, d.Failure)
	d.Subject = countersign.NewSubject(countersign.JobSubject, b.job.ID)
	d.Operator = operator
	d.Reason = "the books say so"
	_, err := ops.Do(w.ctx, w.db, d)
	w.must(err)
}

func (w *world) retry(b *flowBooks, history flowstore.History) {
	w.noteRetry(b, history)
	w.decide(b, ops.Decision{Action: ops.Retry})
}

// noteRetry compares the failed attempts of the open steps with those that earlier retries have seen. history is from before the retry.
func (w *world) noteRetry(b *flowBooks, history flowstore.History) {
	for _, other := range w.flows { // a retry also reaches the flows that b waits for
		clear(other.current().stuckSince)
	}
	for _, step := range history.Steps {
		if step.Outcome != nil || step.Retries != history.Retries {
			continue
		}
		b.current().retriedFailures[step.Name] += step.Attempts
		if failed, isExact := step.AllAttempts(); failed != b.current().retriedFailures[step.Name] || !isExact {
			w.fail("%q of %s has failed %d times, and its history says %d, exactly: %t", step.Name, b.key, b.current().retriedFailures[step.Name], failed, isExact)
		}
	}
}

// outcomeFor returns the decision that a step has failed, or that an undo was done by hand.
func outcomeFor(step flowstore.Step) ops.Decision {
	if flowstore.IsUndo(step.Name) {
		return ops.Decision{Action: ops.GiveOutcome, Step: strings.ReplaceAll(step.Name, flowstore.UndoName(""), "")}
	}
	return ops.Decision{Action: ops.GiveOutcome, Step: step.Name, Failure: errDeclined.Error()}
}

// finishByHand settles a step with the bank, and gives it that outcome. The bank then knows the key, so a late request changes nothing.
func (w *world) finishByHand(b *flowBooks, step flowstore.Step) {
	isUndo := flowstore.IsUndo(step.Name)
	if !b.current().isDone(step.Name) && (isUndo || w.oneIn(2)) {
		w.bookByHand(b, step)
	}
	d := outcomeFor(step)
	if b.current().isDone(step.Name) && !isUndo {
		d.Failure = ""
		d.Result = w.resultOf(b.current().byStep[step.Name])
	}
	if step.Kind == flowstore.KindStep {
		w.bank.accepted[b.current().keys[step.Name]] = b.current().isDone(step.Name)
	}
	w.decide(b, d)
}

func (w *world) bookByHand(b *flowBooks, step flowstore.Step) {
	mayHappen := flowstore.IsUndo(step.Name) || (b.current().byStep[step.Name] != nil && b.cancellation == nil && b.current().firstUndoAt.IsZero())
	if mayHappen {
		w.book(b.current(), step.Name)
	}
}

// writeOffChild gives the step of a child that was aborted, or has failed as an undo, its outcome.
func (w *world) writeOffChild(b *flowBooks, step flowstore.Step) {
	if child := w.childOf(b, step.Key()); child != nil {
		child.isAmendedByHand = child.role == amendment
		child.writtenOffAt = w.Now()
	}
	w.decide(b, outcomeFor(step))
}

// meddle lets an operator do what no flow has asked for: run one now, or end it without undoing.
func (w *world) meddle(b *flowBooks) {
	if !b.job.EndedAt.IsZero() {
		return
	}
	if w.oneIn(2) {
		w.decide(b, ops.Decision{Action: ops.Abort})
		b.isAborted = true
		return
	}
	history := w.historyOf(b)
	if wait := currentWait(b.job, history); wait != nil {
		_, name := flowstore.ParseStepKey(wait.Sleep)
		b.current().cutShort[name] = true
	}
	if len(b.rounds) > 1 {
		b.rounds[len(b.rounds)-2].mayBeShort = true
	}
	_, err := w.db.WakeOccurrence(w.ctx, occurrence.WakeOccurrence{Scope: queue, ID: b.job.ID, Operator: operator})
	w.show("an operator runs %s now: %v", b.key, err)
	if !errors.Is(err, countersign.ErrRefused) {
		w.must(err)
	}
	if w.historyOf(b).Retries > history.Retries { // it was held
		w.noteRetry(b, history)
	}
}
