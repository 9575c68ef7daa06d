package jobcall

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/redact"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
)

// A machine is one call of [Run].
type machine struct {
	Call
	resultType reflect.Type
	attempt    *jobstep.Attempt
	ledger     Ledger

	lastError string // that has put the call in doubt, if it is known
}

// run chooses the first step of the machine by what earlier attempts have stored.
func (m *machine) run(ctx context.Context) Outcome {
	if err := m.openLedger(); err != nil {
		return m.refuse(err)
	}
	stored, found, err := m.attempt.Stored(m.Name, m.Job.Epoch, func() ([]receipt.Receipt, error) { return m.readSteps(ctx) })
	m.lastError = stored.Error
	switch {
	case err != nil:
		return m.end(Halted, m.attempt.FailBeforeFunction(err))
	case stored.State == jobstep.Refused:
		return m.end(Decided, refusalOfCall(stored))
	case found && (stored.Result != nil || stored.Kind != jobstep.Call || stored.State == jobstep.Erased):
		return done(stored)
	case !found || stored.State == jobstep.NotDone:
		return m.begin(ctx)
	}
	return m.proceed(ctx)
}

func (m *machine) openLedger() error {
	form, err := jobstep.FormOf(m.resultType)
	if err != nil {
		return err
	}
	form.TakesID = form.TakesID || m.LookUp != nil
	text, err := json.Marshal(form)
	if err != nil {
		return err
	}
	m.ledger = m.Ledgers.Open(m.Store, Description{Job: m.Job, Name: m.Name, ProviderKey: m.providerKey(), Form: string(text), HasLookUp: m.LookUp != nil})
	return nil
}

// begin makes a call that has had no effect so far, if the attempt admits it.
func (m *machine) begin(ctx context.Context) Outcome {
	if err := m.attempt.Admit(ctx, inDoubt); err != nil {
		return m.end(Interrupted, err)
	}
	return m.proceed(ctx)
}

func inDoubt(call jobstep.Step) error {
	return &occurrence.InDoubtError{Step: call.Name, Subject: countersign.NewSubject(countersign.DeliverySubject, call.Record)}
}

// proceed takes the next safe action for a call without a stored result.
func (m *machine) proceed(ctx context.Context) Outcome {
	limit := limitOf(ctx)
	if err := m.reachLedger(ctx, limit); err != nil {
		return m.end(Halted, m.attempt.FailBeforeFunction(err))
	}
	r := m.ledger.Record()
	if r.IsBegun || r.State != jobstep.Open {
		m.attempt.EndDoubt(m.Name)
	}
	switch {
	case r.IsBegun:
		return m.send(ctx, limit)
	case r.State == jobstep.GivenUp:
		return m.end(Decided, runner.Never(fmt.Errorf("ack: the call of step %.80q was given up by %s: %s", m.label(), r.Operator, r.Reason)))
	case r.State == jobstep.Open:
		return m.reconcile(ctx, nil)
	case r.State == jobstep.NotDone && m.Policy.OnlyLooksUp:
		return m.end(Decided, errNotRepeated)
	}
	return m.readResult(ctx)
}

var errNotRepeated = errors.New("the call has had no effect, and was not made again")

// limitOf returns how long a call with this context can take.
func limitOf(ctx context.Context) time.Duration {
	deadline, hasDeadline := ctx.Deadline()
	if !hasDeadline {
		return occurrence.DefaultTimeout
	}
	return max(time.Until(deadline), time.Second).Truncate(time.Millisecond)
}

// reachLedger gets the call's record, with a new attempt if the policy and the ledger allow one.
func (m *machine) reachLedger(ctx context.Context, limit time.Duration) error {
	if m.Policy.OnlyLooksUp {
		return m.ledger.Resume(ctx)
	}
	return m.ledger.Begin(ctx, limit)
}

// send makes the call that the ledger has begun, and records how it has ended.
func (m *machine) send(ctx context.Context, limit time.Duration) Outcome {
	if m.attempt.IsStopping() { // since the call was admitted
		if err := m.ledger.Settle(ctx, Answer{State: jobstep.NotDone, Reason: "the worker was stopping"}); err != nil {
			return m.fail(err)
		}
		return m.end(Halted, m.attempt.Admit(ctx, inDoubt))
	}
	var result any
	failure := runner.NotDone(m.attempt.Interrupted(ctx))
	if failure == nil {
		runner.Call(ctx, limit, &failure, func(ctx context.Context) (err error) {
			result, err = jobstep.Inside(ctx, m.attempt, func(ctx context.Context) (any, error) { return m.Do(ctx, m.providerKey()) })
			return err
		})
	}
	if failure == nil {
		return m.confirm(ctx, result)
	}
	answer, kind := m.classify(failure)
	m.lastError = answer.Error
	if err := m.ledger.Settle(ctx, answer); err != nil {
		return m.fail(err)
	}
	switch answer.State {
	case jobstep.Open:
		return m.reconcile(ctx, failure)
	case jobstep.Refused:
		m.attempt.NoteProgress()
	}
	return m.end(kind, failure)
}

// classify returns what an error of the function means for the ledger and for the caller. A lost answer has no kind yet.
func (m *machine) classify(failure error) (Answer, Kind) {
	isFinal := m.Policy.IsFinal(failure)
	switch {
	case isFinal && m.Policy.StoresRefusal:
		return Answer{State: jobstep.Refused, Reason: reasonOfCall(failure)}, Refused
	case isFinal:
		return Answer{State: jobstep.NotDone, Reason: "it was refused for good"}, Refused
	case runner.IsNotDone(failure):
		return Answer{State: jobstep.NotDone, Reason: reasonOfCall(failure)}, NoEffect
	}
	reason := reasonOfCall(failure)
	lost := Answer{State: jobstep.Open, Reason: reason, Error: reason}
	if m.Policy.IsOfFlow { // ack.Call promises to store no text that is not marked as safe
		lost.Error = repeat.ErrorText(repeat.WithoutURLSecrets(failure), occurrence.MaxErrorBytes)
	}
	return lost, 0
}

// reasonOfCall returns what the ledger keeps of an error. A bare type would leave an operator puzzled.
func reasonOfCall(err error) string {
	text, hasText := redact.Describe(redact.Unmarked(err))
	if !hasText {
		text += " (its text is stored only with ack.Safe)"
	}
	return text
}

// confirm records that the call has happened. It does so also if the result can't be stored.
func (m *machine) confirm(ctx context.Context, result any) Outcome {
	text, unstorable := m.encode(result)
	if err := m.ledger.Settle(ctx, Answer{State: jobstep.Done, Result: text}); err != nil {
		return m.fail(err)
	}
	m.attempt.EndDoubt(m.Name)
	if unstorable != nil {
		return m.refuse(unstorable)
	}
	m.attempt.NoteProgress()
	return done(jobstep.Step{State: jobstep.Done, Result: text})
}

func (m *machine) encode(result any) ([]byte, error) {
	if m.Policy.IsOfFlow {
		return jobstep.EncodeWithin(result, occurrence.MaxPayloadBytes)
	}
	return jobstep.Encode(result)
}

// readResult returns the outcome of a call that somebody else has settled: an operator, or a worker that has lost its job.
func (m *machine) readResult(ctx context.Context) Outcome {
	receipts, err := m.readSteps(ctx)
	if err != nil {
		return m.fail(err)
	}
	stored := jobstep.ByName(receipts)[m.Name]
	switch {
	case stored.State == jobstep.Refused:
		return m.end(Decided, refusalOfCall(stored))
	case stored.Result != nil:
		return done(stored)
	}
	result, err := m.resultOfEvidence(ctx, stored)
	if err != nil && m.Policy.IsOfFlow {
		if interruption := m.attempt.Interrupted(ctx); interruption != nil { // the look-up was cut off, so the next run asks again
			return m.end(Interrupted, interruption)
		}
	}
	if err == nil {
		stored.Result, err = m.encode(result)
	}
	if err != nil {
		return m.refuse(err)
	}
	if len(stored.Result) > receipt.MaxResponseBytes {
		return Outcome{Kind: Done, IsUnstored: true, step: stored}
	}
	req := receipt.RecordEffect{
		Effect:   receipt.Effect{Key: jobstep.Key(m.Job.Scope, m.Job.ID, jobstep.Result, m.Name), Epoch: m.Job.Epoch},
		Response: stored.Result,
		Step:     receipt.Step{Worker: m.Job.Worker, Number: m.Job.Number},
	}
	err = jobstep.Save(ctx, func(ctx context.Context) error {
		_, err := m.Store.RecordEffect(ctx, req)
		return err
	})
	if err != nil {
		return m.fail(err)
	}
	m.attempt.NoteProgress()
	return done(stored)
}

func refusalOfCall(s jobstep.Step) error {
	return runner.Never(fmt.Errorf("ack: the call of step %.80q was refused for good: %s", s.Name, s.Reason))
}

func (m *machine) readSteps(ctx context.Context) ([]receipt.Receipt, error) {
	if m.Policy.ReadSteps != nil {
		return m.Policy.ReadSteps(ctx)
	}
	return m.Store.ListReceipts(ctx, receipt.ListReceipts{Namespace: jobstep.Namespace(m.Job.Scope), Occurrences: []string{m.Job.ID}})
}

func done(s jobstep.Step) Outcome { return Outcome{Kind: Done, step: s} }

// end returns an outcome without a result. A halt of the attempt counts for more than the kind.
func (m *machine) end(kind Kind, err error) Outcome {
	if halt := m.attempt.Halted(); halt.Err != nil {
		return Outcome{Kind: Halted, Err: err, Halt: halt}
	}
	return Outcome{Kind: kind, Err: err}
}

// fail halts the attempt as a failure.
func (m *machine) fail(err error) Outcome { return m.end(Halted, m.attempt.Fail(err)) }

// refuse halts the attempt with a mistake of its handler.
func (m *machine) refuse(err error) Outcome {
	return m.fail(&occurrence.StepError{Step: m.label(), Err: err})
}
