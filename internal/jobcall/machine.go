package jobcall

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/redact"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
)

// A machine is one call of [Run].
type machine[T any] struct {
	Call[T]
	attempt *jobstep.Attempt
	ledger  Ledger
}

// run returns the step once it has its result.
func (m *machine[T]) run(ctx context.Context) (jobstep.Step, error) {
	if err := m.openLedger(); err != nil {
		return jobstep.Step{}, err
	}
	stored, found, err := m.attempt.Stored(m.Name, m.Job.Epoch, func() ([]receipt.Receipt, error) { return m.readSteps(ctx) })
	switch {
	case err != nil:
		return jobstep.Step{}, m.attempt.FailBeforeFunction(err)
	case stored.State == jobstep.Refused:
		return jobstep.Step{}, refusalOfCall(stored)
	case found && (stored.Result != nil || stored.Kind != jobstep.Call || stored.State == jobstep.Erased):
		return stored, nil
	case !found || stored.State == jobstep.NotDone:
		return m.begin(ctx)
	}
	return m.proceed(ctx)
}

// enter takes the step's name. Without an error, the step must leave the attempt when it ends.
func (m *machine[T]) enter(ctx context.Context) error {
	switch {
	case ctx == nil || m.Store == nil || m.Do == nil:
		return m.refuse(&countersign.MalformedError{Field: "context, database or function", Reason: "is nil"})
	case m.Job.GlobalID == "":
		return m.refuse(&countersign.MalformedError{Field: "job", Reason: "was not claimed"})
	case jobstep.IsTx(m.Store):
		return m.refuse(jobstep.ErrInside)
	}
	if err := m.attempt.Interrupted(ctx); err != nil {
		return err
	}
	if err := m.attempt.Enter(ctx, m.Name); err != nil {
		return m.refuse(err)
	}
	return nil
}

func (m *machine[T]) openLedger() error {
	form, err := jobstep.FormOf[T]()
	if err != nil {
		return m.refuse(err)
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
func (m *machine[T]) begin(ctx context.Context) (jobstep.Step, error) {
	if err := m.attempt.Admit(ctx, inDoubt); err != nil {
		return jobstep.Step{}, err
	}
	return m.proceed(ctx)
}

func inDoubt(call jobstep.Step) error {
	return &occurrence.InDoubtError{Step: call.Name, Subject: countersign.NewSubject(countersign.DeliverySubject, call.Record)}
}

// proceed takes the next safe action for a call without a stored result.
func (m *machine[T]) proceed(ctx context.Context) (jobstep.Step, error) {
	limit := occurrence.DefaultTimeout
	if deadline, ok := ctx.Deadline(); ok {
		limit = max(time.Until(deadline), time.Second).Truncate(time.Millisecond)
	}
	if err := m.ledger.Begin(ctx, limit); err != nil {
		return jobstep.Step{}, m.attempt.FailBeforeFunction(err)
	}
	r := m.ledger.Record()
	if r.IsBegun || r.State != jobstep.Open {
		m.attempt.EndDoubt(m.Name)
	}
	switch {
	case r.IsBegun:
		return m.send(ctx, limit)
	case r.State == jobstep.GivenUp:
		return jobstep.Step{}, runner.Never(fmt.Errorf("ack: the call of step %.80q was given up by %s: %s", m.Name, r.Operator, r.Reason))
	case r.State == jobstep.Open:
		return m.reconcile(ctx, nil)
	}
	return m.readResult(ctx)
}

// send makes the call that the ledger has begun, and records how it has ended.
func (m *machine[T]) send(ctx context.Context, limit time.Duration) (jobstep.Step, error) {
	if m.attempt.IsStopping() { // since the call was admitted
		if err := m.ledger.Settle(ctx, Answer{State: jobstep.NotDone, Reason: "the worker was stopping"}); err != nil {
			return jobstep.Step{}, m.attempt.Fail(err)
		}
		return jobstep.Step{}, m.attempt.Admit(ctx, inDoubt)
	}
	var result T
	failure := runner.NotDone(m.attempt.Interrupted(ctx))
	if failure == nil {
		runner.Call(ctx, limit, &failure, func(ctx context.Context) (err error) {
			result, err = jobstep.Inside(ctx, m.attempt, func(ctx context.Context) (T, error) { return m.Do(ctx, m.providerKey()) })
			return err
		})
	}
	if failure == nil {
		return m.confirm(ctx, result)
	}
	answer := Answer{State: jobstep.Open, Reason: reasonOfCall(failure)}
	switch {
	case jobstep.IsHopeless(failure):
		answer.State = jobstep.Refused
	case runner.IsNotDone(failure):
		answer.State = jobstep.NotDone
	}
	if err := m.ledger.Settle(ctx, answer); err != nil {
		return jobstep.Step{}, m.attempt.Fail(err)
	}
	switch answer.State {
	case jobstep.Open:
		return m.reconcile(ctx, failure)
	case jobstep.Refused:
		m.attempt.NoteProgress()
	}
	return jobstep.Step{}, failure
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
func (m *machine[T]) confirm(ctx context.Context, result T) (jobstep.Step, error) {
	text, unstorable := jobstep.Encode(result)
	if err := m.ledger.Settle(ctx, Answer{State: jobstep.Done, Result: text}); err != nil {
		return jobstep.Step{}, m.attempt.Fail(err)
	}
	m.attempt.EndDoubt(m.Name)
	if unstorable != nil {
		return jobstep.Step{}, m.refuse(unstorable)
	}
	m.attempt.NoteProgress()
	return jobstep.Step{State: jobstep.Done, Result: text}, nil
}

// readResult returns the outcome of a call that somebody else has settled: an operator, or a worker that has lost its job.
func (m *machine[T]) readResult(ctx context.Context) (jobstep.Step, error) {
	receipts, err := m.readSteps(ctx)
	if err != nil {
		return jobstep.Step{}, m.attempt.Fail(err)
	}
	stored := jobstep.ByName(receipts)[m.Name]
	switch {
	case stored.State == jobstep.Refused:
		return jobstep.Step{}, refusalOfCall(stored)
	case stored.Result != nil:
		return stored, nil
	}
	var result T
	found := false
	if !jobstep.IsWhole(stored.Evidence) {
		result, found, _ = m.ask(ctx)
	}
	if !found {
		result, err = jobstep.Decode[T](stored)
	}
	if err == nil {
		stored.Result, err = jobstep.Encode(result)
	}
	if err != nil {
		return jobstep.Step{}, m.refuse(err)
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
		return jobstep.Step{}, m.attempt.Fail(err)
	}
	m.attempt.NoteProgress()
	return stored, nil
}

func refusalOfCall(s jobstep.Step) error {
	return runner.Never(fmt.Errorf("ack: the call of step %.80q was refused for good: %s", s.Name, s.Reason))
}

func (m *machine[T]) readSteps(ctx context.Context) ([]receipt.Receipt, error) {
	return m.Store.ListReceipts(ctx, receipt.ListReceipts{Namespace: jobstep.Namespace(m.Job.Scope), Occurrences: []string{m.Job.ID}})
}

// refuse ends the attempt with a mistake of its handler.
func (m *machine[T]) refuse(err error) error {
	return m.attempt.Fail(&occurrence.StepError{Step: m.Name, Err: err})
}

func (m *machine[T]) providerKey() string { return jobstep.ProviderKey(m.Job.GlobalID, m.Name) }
