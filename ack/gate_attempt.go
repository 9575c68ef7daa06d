package ack

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/telemetry"
)

// attempt calls the handler. Before it repeats an open call, it looks that up. If the ledger has not begun an attempt, it records
// [ResponseLost] or [GiveUp] instead.
func (t *task) attempt() verdict {
	if t.record.Attempt != t.owner {
		if t.record.hasOpenCall() {
			t.foundOpen = true
			return t.store(Step{Event: ResponseLost})
		}
		return t.store(Step{Event: GiveUp, Value: "no attempts are left"})
	}
	a := &Attempt{Message: t.message, Number: t.record.Attempts, ProviderKey: t.record.ProviderKey, task: t}
	if age := t.c.MaxInputAge; age > 0 && !t.message.PublishedAt.IsZero() && t.record.AsOf.Sub(t.message.PublishedAt) > age {
		return t.store(Step{Event: GiveUp, Value: "the input is too old"})
	}
	limit := t.callLimit()
	if r := t.record; r.Doubtful { // later, the other system would not recognise the repetition
		lookedAt := time.Now()
		finding, err := t.lookUp(t.ctx, r)
		limit = min(limit, r.KeySince.Add(r.Terms.ProviderWindow).Sub(r.AsOf)-time.Since(lookedAt))
		switch {
		case finding.Evidence != "":
			return t.store(t.c.confirmationSteps(Step{Event: Evidenced, Value: finding.Evidence}, "")...)
		case err != nil:
			return t.skipRepetition("the look-up has failed, so the call was not repeated: " + t.c.redact(err))
		case t.delivery.isReplay:
			return t.skipRepetition("its call is in doubt, and a replay does not repeat it")
		case limit <= 0:
			return t.store(Step{Event: ResponseLost, Value: r.Reason})
		}
	}
	t.hasCalled = true
	result := t.call(a, limit)
	if errors.Is(result.err, runner.ErrStuck) {
		return t.abandon()
	}
	t.delivery.job.setThrottle(result.err)
	result.err = t.delivery.markRefusal(result.err)
	return t.recordResult(result)
}

// skipRepetition ends an attempt that has not repeated an open call. The attempt is used up, so a look-up that keeps failing puts the call
// in doubt in the end. Until then, the call stays open and keeps its key.
func (t *task) skipRepetition(reason string) verdict {
	reason = repeat.ErrorText(reason, MaxReasonBytes)
	if !t.record.canRepeatCall() {
		return t.store(Step{Event: ResponseLost, Value: reason})
	}
	return t.giveBack(reason, t.c.pause(t.record.Attempts))
}

// A callResult is what a call of the handler has returned.
type callResult struct {
	evidence Evidence
	err      error
}

// call calls the handler. If that does not return in time, the error is [runner.ErrStuck], and its evidence is stored when it comes.
func (t *task) call(a *Attempt, limit time.Duration) callResult {
	a.Payload = bytes.Clone(a.Payload) // the dead letter needs what was sent
	a.Headers = a.Headers.clone()
	proved := make(chan Evidence, 1) // closed when the handler has ended
	err := runner.CallAside(t.ctx, limit, func(ctx context.Context) (err error) {
		defer close(proved)
		if t.c.OutputVersion != nil {
			if a.OutputVersion, err = t.c.OutputVersion(t.message); err != nil {
				return Never(err)
			}
		}
		ctx = telemetry.WithRemote(ctx, t.message.Traceparent, t.message.Tracestate)
		op := countersign.Operation{Name: countersign.HandleDelivery, Kind: t.c.OperationScope, ID: t.key}
		return telemetry.Call(ctx, telemetry.Of(t.ledger), op, func(ctx context.Context) error {
			t.logContext.Set(ctx)
			// Only the handler is told, so the gate still waits for its evidence.
			handling, stop := t.delivery.job.withCancellation(ctx)
			defer stop()
			t.delivery.wasAttempted.Store(true)
			e, err := t.handler(handling, a)
			if err != nil {
				return err
			}
			if e.ID != "" && ctx.Err() != nil {
				t.log.WarnContext(ctx, "ack: a handler has returned its evidence after its time was over, and it may not count", "evidence", e.ID)
			}
			proved <- e
			return nil
		})
	})
	if errors.Is(err, runner.ErrStuck) && !t.c.Effect.isLocal() { // local evidence commits with its effect
		go t.storeLateEvidence(proved)
	}
	if err != nil {
		return callResult{err: err}
	}
	return callResult{evidence: <-proved}
}

// storeLateEvidence waits for a handler that was abandoned, and stores what it proves. The ledger refuses that if somebody else has
// reserved the message since. The delivery is over, so the next one acknowledges the message.
func (t *task) storeLateEvidence(proved <-chan Evidence) {
	e := <-proved
	if e.check() != nil || t.done.Load() != nil {
		return
	}
	steps := []Step{{Event: Evidenced, Value: e.ID}}
	if e.Reference != "" {
		steps = append(steps, Step{Event: LocalCommitted, Value: e.Reference})
	}
	steps = append(steps, Step{Event: GiveBack})
	if _, err := t.retrySteps(t.stopped, DefaultLease, steps); err != nil {
		t.log.ErrorContext(t.stopped, "ack: the late evidence of a handler was not recorded", "evidence", e.ID, "error", err)
	}
}

// abandon neither acknowledges the message nor gives it back, because its handler still runs. The message comes again after the
// reservation and the broker's timeout.
func (t *task) abandon() verdict {
	t.log.ErrorContext(t.ctx, "ack: a message is left to the broker, because its handler does not return", "error",
		fmt.Sprintf("raise the contract's Lease.Cap, which allows %v, or pass the context to all that can block", t.callLimit()))
	const reason = "its handler does not return"
	if !t.writing.Load() { // else the letter may have to wait for the handler
		t.storeProvisionalLetter(reason)
	}
	return verdict{next: sendNothing, reason: reason}
}

// recordResult records how an attempt has ended.
func (t *task) recordResult(result callResult) verdict {
	e, err := result.evidence, result.err
	local := t.c.Effect.isLocal()
	switch {
	case t.takeCommitted(): // whatever the handler has said after that
		return verdict{next: goOn}
	case err != nil:
	case local:
		err = fmt.Errorf("%w in the transaction of the effect: use ack.Atomic", ErrNoEvidence)
	default:
		err = e.check()
		if err == nil {
			return t.store(t.c.confirmationSteps(Step{Event: Evidenced, Value: e.ID}, e.Reference)...)
		}
		err = errors.Join(ErrNoEvidence, err)
	}
	t.errorText = t.o.errorTextOf(err, t.c)
	t.delivery.job.setErrorText(t.errorText)
	reason := t.c.redact(err)
	if errors.Is(err, ErrNoEvidence) {
		reason = ErrNoEvidence.Error()
	}
	t.log.WarnContext(t.ctx, "ack: an attempt has failed", "attempt", t.record.Attempts, "error", reason)
	if local || t.c.Effect == Reproducible {
		return t.recordLocalFailure(err, reason)
	}
	switch {
	case runner.IsNever(err) && !t.record.Doubtful:
		return t.store(Step{Event: GiveUp, Value: reason})
	case runner.IsNotDone(err) && !t.record.Doubtful:
		return t.store(Step{Event: Denied, Value: reason})
	case t.c.Retry.RepeatLost && t.record.canRepeatCall():
		return t.recordRepeatableLoss(reason)
	}
	return t.store(Step{Event: ResponseLost, Value: reason})
}

// recordRepeatableLoss follows a lost response of a call that can be repeated under its key. It looks the call up
// first, because nobody repeats a call once its response is recorded as lost. A look-up without a finding is not
// [Absent], because the call can still arrive. If the look-up fails, the call stays open too, and [task.attempt]
// repeats it only after one has succeeded.
func (t *task) recordRepeatableLoss(reason string) verdict {
	finding, _ := t.lookUp(t.stopped, t.record) // a call that has timed out has used up the reservation's context
	if finding.Evidence == "" && !finding.Absent {
		return t.giveBack(reason, t.c.pause(t.record.Attempts))
	}
	if v := t.store(Step{Event: ResponseLost, Value: reason}); v.next != goOn {
		return v
	}
	return t.recordFinding(finding)
}

// recordLocalFailure records the failure of an attempt that has written nothing.
func (t *task) recordLocalFailure(err error, reason string) verdict {
	_, database := errors.AsType[*databaseError](err)
	_, stale := errors.AsType[*RefusedError](err)
	failed := []Step{{Event: Denied, Value: reason}}
	interrupted := []Step{{Event: Interrupted, Value: reason}} // the attempt does not count
	switch {
	case t.mayHaveCommitted.Load(): // the record will tell, whatever the handler has made of the error
		return t.giveBack(reason, t.outagePause(1)).excused()
	case runner.IsNever(err):
		return t.store(Step{Event: GiveUp, Value: reason})
	case database && stale: // another worker has the message, or the handler has committed before
		record, err := t.ledger.GetEvidence(t.ctx, t.key)
		if err != nil || record.Owner != t.owner || !Decide(record).Acknowledge {
			return verdict{next: sendNothing}
		}
		t.record = record
		return verdict{next: goOn}
	case database && !errors.Is(err, countersign.ErrRefused) && t.ctx.Err() == nil, t.stopped.Err() != nil: // the handler is not to blame
		return t.giveBack(reason, t.outagePause(1), interrupted...).excused()
	}
	return t.store(failed...)
}

// takeCommitted reports whether [Atomic] has recorded the evidence for this task, and then takes its record.
func (t *task) takeCommitted() bool {
	done := t.done.Load()
	if done == nil {
		return false
	}
	t.record = *done
	t.version.Store(t.record.FencingVersion)
	return true
}

// confirmationSteps returns the steps after which the effect is proved, and the message can be acknowledged if the database knows
// the evidence.
func (c Contract) confirmationSteps(first Step, reference string) []Step {
	if reference == "" && c.CommitLocally == nil {
		reference = first.Value
	}
	if reference == "" {
		return []Step{first}
	}
	return []Step{first, {Event: LocalCommitted, Value: reference}, {Event: Acknowledging}}
}
