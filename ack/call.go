package ack

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/redact"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
)

// A CallStore keeps the evidence and the results of calls. Every backend is one.
type CallStore interface {
	Ledger
	receipt.Store
}

// Call is the step of a job for a call that must not happen twice, such as a payment. The ledger knows of the call before do runs. Its
// result is stored together with its evidence, and a later attempt gets that result. db is the worker's store. key and the rules are
// those of [occurrence.Step]. Send key along, so that lookUp can find the call. An error of do means:
//
//   - [NotDone], [NotReached]: the call has certainly had no effect. Call returns the error, and the next attempt calls again.
//   - [Never]: the other system has refused it for good. Call returns the error, and in later attempts one with its [Safe] text.
//   - Any other error, a panic or a crash: the answer is lost, and the call is in doubt.
//
// While a call is in doubt, Call returns an [*occurrence.InDoubtError]. The job waits, whatever the handler makes of that. It counts no
// attempt, and no other step begins, also in later attempts. lookUp is asked at once, and then after growing delays of up to ten minutes. It has [DefaultTimeout].
//
//   - If it finds the call, its result counts.
//   - If it finds none, that is believed only once the request can't be under way any more: a minute after do has returned, or after a
//     crash up to eleven minutes, by the handler's time limit. Then an attempt has failed, and the next one calls again.
//   - If it fails or is nil, the job waits for an operator: see [Resolve]. It goes on at once after the decision.
//
// The evidence of an operator is the result as JSON. It can also be a bare id. Then lookUp is asked for the result. If it has none, the
// id becomes the result, or its field "id", or its only string. After an operator has given the call up, the error is a [Never].
//
// Deprecated: Use flow.Call in a flow, also if the call is its only step. Here a later attempt can take another branch after an
// error, and a renamed call is made again. docs/run/deploying.md says how to move a job.
func Call[T any](ctx context.Context, db CallStore, job occurrence.Claimed, name string,
	do func(ctx context.Context, key string) (T, error),
	lookUp func(ctx context.Context, key string) (result T, found bool, err error),
) (_ T, err error) {
	var none T
	c := &call[T]{db: db, job: job, name: name, do: do, lookUp: lookUp, attempt: jobstep.Of(job), owner: rand.Text()}
	if err := c.enter(ctx); err != nil {
		return none, err
	}
	defer func() { c.attempt.Leave(ctx, name, err) }()
	stored, err := c.run(ctx)
	if err != nil {
		return none, err
	}
	result, err := jobstep.Decode[T](stored)
	if err != nil {
		return result, c.refuse(err)
	}
	return result, nil
}

// A call is one run of [Call].
type call[T any] struct {
	db      CallStore
	job     occurrence.Claimed
	name    string
	do      func(ctx context.Context, key string) (T, error)
	lookUp  func(ctx context.Context, key string) (T, bool, error)
	attempt *jobstep.Attempt

	owner  string // of its reservations, and the id of its attempt
	form   string // see [JobCall]
	record Record // as it was after the latest request
}

// run returns the step once it has its result.
func (c *call[T]) run(ctx context.Context) (jobstep.Step, error) {
	if err := c.prepareForm(); err != nil {
		return jobstep.Step{}, err
	}
	stored, found, err := c.attempt.Stored(c.name, c.job.Epoch, func() ([]receipt.Receipt, error) { return c.readSteps(ctx) })
	switch {
	case err != nil:
		return jobstep.Step{}, c.attempt.FailBeforeFunction(err)
	case stored.State == jobstep.Refused:
		return jobstep.Step{}, refusalOfCall(stored)
	case found && (stored.Result != nil || stored.Kind != jobstep.Call || stored.State == jobstep.Erased):
		return stored, nil
	case !found || stored.State == jobstep.NotDone:
		return c.begin(ctx)
	}
	return c.proceed(ctx)
}

// enter takes the step's name. Without an error, the step must leave the attempt when it ends.
func (c *call[T]) enter(ctx context.Context) error {
	switch {
	case ctx == nil || c.db == nil || c.do == nil:
		return c.refuse(&countersign.MalformedError{Field: "context, database or function", Reason: "is nil"})
	case c.job.GlobalID == "":
		return c.refuse(&countersign.MalformedError{Field: "job", Reason: "was not claimed"})
	case jobstep.IsTx(c.db):
		return c.refuse(jobstep.ErrInside)
	}
	if err := c.attempt.Interrupted(ctx); err != nil {
		return err
	}
	if err := c.attempt.Enter(ctx, c.name); err != nil {
		return c.refuse(err)
	}
	return nil
}

func (c *call[T]) prepareForm() error {
	form, err := jobstep.FormOf[T]()
	if err != nil {
		return c.refuse(err)
	}
	form.TakesID = form.TakesID || c.lookUp != nil
	text, err := json.Marshal(form)
	c.form = string(text)
	return err
}

// begin makes a call that has had no effect so far, if the attempt admits it.
func (c *call[T]) begin(ctx context.Context) (jobstep.Step, error) {
	if err := c.attempt.Admit(ctx, inDoubt); err != nil {
		return jobstep.Step{}, err
	}
	return c.proceed(ctx)
}

func inDoubt(call jobstep.Step) error {
	return &occurrence.InDoubtError{Step: call.Name, Subject: countersign.NewSubject(countersign.DeliverySubject, call.Record)}
}

// proceed takes the next safe action for a call without a stored result.
func (c *call[T]) proceed(ctx context.Context) (jobstep.Step, error) {
	req := c.admission()
	req.Owner = c.owner
	req.Attempt = c.owner
	req.Terms.Lease = occurrence.DefaultTimeout
	if deadline, ok := ctx.Deadline(); ok {
		req.Terms.Lease = max(time.Until(deadline), time.Second).Truncate(time.Millisecond)
	}
	var admitted Admitted
	err := jobstep.Save(ctx, func(ctx context.Context) (err error) { // an unknown outcome would put a call in doubt that was never made
		admitted, err = c.db.AdmitDelivery(ctx, req)
		return err
	})
	if err != nil {
		return jobstep.Step{}, c.attempt.FailBeforeFunction(err)
	}
	c.record = admitted.Record
	isBegun := c.record.Attempt == c.owner
	if isBegun || c.record.State != EffectIndeterminate {
		c.attempt.EndDoubt(c.name)
	}
	switch {
	case isBegun:
		return c.send(ctx)
	case c.record.State == TerminalFailure:
		return jobstep.Step{}, Never(fmt.Errorf("ack: the call of step %.80q was given up by %s: %s", c.name, c.record.Operator, c.record.Reason))
	case c.record.State == EffectIndeterminate:
		return c.reconcile(ctx, nil)
	}
	return c.readResult(ctx)
}

// send makes the call that the ledger has begun, and records how it has ended.
func (c *call[T]) send(ctx context.Context) (jobstep.Step, error) {
	if c.attempt.IsStopping() { // since the call was admitted
		if err := c.settle(ctx, c.jobCall(), Step{Event: Denied, Value: "the worker was stopping"}); err != nil {
			return jobstep.Step{}, c.attempt.Fail(err)
		}
		return jobstep.Step{}, c.attempt.Admit(ctx, inDoubt)
	}
	var result T
	failure := NotDone(c.attempt.Interrupted(ctx))
	if failure == nil {
		runner.Call(ctx, c.record.Terms.Lease, &failure, func(ctx context.Context) (err error) {
			result, err = jobstep.Inside(ctx, c.attempt, func(ctx context.Context) (T, error) { return c.do(ctx, c.providerKey()) })
			return err
		})
	}
	if failure == nil {
		return c.confirm(ctx, result)
	}
	isDenied := runner.IsNotDone(failure)
	reason := reasonOfCall(failure)
	job := c.jobCall()
	if jobstep.IsHopeless(failure) {
		isDenied = true
		job.Refusal = cmp.Or(reason, "refused")
	}
	if isDenied {
		if err := c.settle(ctx, job, Step{Event: Denied, Value: reason}); err != nil {
			return jobstep.Step{}, c.attempt.Fail(err)
		}
		if job.Refusal != "" {
			c.attempt.NoteProgress()
		}
		return jobstep.Step{}, failure
	}
	if err := c.settle(ctx, job, Step{Event: ResponseLost, Value: reason}); err != nil {
		return jobstep.Step{}, c.attempt.Fail(err)
	}
	return c.reconcile(ctx, failure)
}

// reasonOfCall returns what the ledger keeps of an error. A bare type would leave an operator puzzled.
func reasonOfCall(err error) string {
	text, hasText := redact.Describe(redact.Unmarked(err))
	if !hasText {
		text += " (its text is stored only with ack.Safe)"
	}
	return repeat.ErrorText(text, MaxReasonBytes)
}

// confirm records that the call has happened. It does so also if the result can't be stored.
func (c *call[T]) confirm(ctx context.Context, result T) (jobstep.Step, error) {
	text, unstorable := jobstep.Encode(result)
	job := c.jobCall()
	job.Result = string(text)
	if err := c.settle(ctx, job, Step{Event: Evidenced, Value: jobstep.Answered}); err != nil {
		return jobstep.Step{}, c.attempt.Fail(err)
	}
	c.attempt.EndDoubt(c.name)
	if unstorable != nil {
		return jobstep.Step{}, c.refuse(unstorable)
	}
	c.attempt.NoteProgress()
	return jobstep.Step{State: jobstep.Done, Result: text}, nil
}

// readResult returns the outcome of a call that somebody else has settled: an operator, or a worker that has lost its job.
func (c *call[T]) readResult(ctx context.Context) (jobstep.Step, error) {
	receipts, err := c.readSteps(ctx)
	if err != nil {
		return jobstep.Step{}, c.attempt.Fail(err)
	}
	stored := jobstep.ByName(receipts)[c.name]
	switch {
	case stored.State == jobstep.Refused:
		return jobstep.Step{}, refusalOfCall(stored)
	case stored.Result != nil:
		return stored, nil
	}
	var result T
	found := false
	if !jobstep.IsWhole(stored.Evidence) {
		result, found, _ = c.ask(ctx)
	}
	if !found {
		result, err = jobstep.Decode[T](stored)
	}
	if err == nil {
		stored.Result, err = jobstep.Encode(result)
	}
	if err != nil {
		return jobstep.Step{}, c.refuse(err)
	}
	req := receipt.RecordEffect{
		Effect:   receipt.Effect{Key: jobstep.Key(c.job.Scope, c.job.ID, jobstep.Result, c.name), Epoch: c.job.Epoch},
		Response: stored.Result,
		Step:     receipt.Step{Worker: c.job.Worker, Number: c.job.Number},
	}
	err = jobstep.Save(ctx, func(ctx context.Context) error {
		_, err := c.db.RecordEffect(ctx, req)
		return err
	})
	if err != nil {
		return jobstep.Step{}, c.attempt.Fail(err)
	}
	c.attempt.NoteProgress()
	return stored, nil
}

func refusalOfCall(s jobstep.Step) error {
	return Never(fmt.Errorf("ack: the call of step %.80q was refused for good: %s", s.Name, s.Reason))
}

func (c *call[T]) readSteps(ctx context.Context) ([]receipt.Receipt, error) {
	return c.db.ListReceipts(ctx, receipt.ListReceipts{Namespace: jobstep.Namespace(c.job.Scope), Occurrences: []string{c.job.ID}})
}

// admission returns a request with the preset contract of all calls: no attempt limit, no blind repetition, and no expiry.
func (c *call[T]) admission() AdmitDelivery {
	terms := Terms{Version: 1, Effect: ExternalWithKey, Lease: DefaultLease}
	if c.lookUp == nil {
		terms.Effect = ExternalWithoutLookup
	}
	job := c.jobCall()
	job.ProviderKey = c.providerKey()
	job.Form = c.form
	return AdmitDelivery{Request: rand.Text(), Key: c.key(), Fingerprints: []Fingerprint{FingerprintOf(1, c.name)}, Delivery: c.job.ID, Terms: terms, Job: job}
}

func (c *call[T]) key() string { return jobstep.CallKey(c.job.ID, c.name) }

func (c *call[T]) providerKey() string { return jobstep.ProviderKey(c.job.GlobalID, c.name) }

func (c *call[T]) jobCall() JobCall { return JobCall{Scope: c.job.Scope, Lease: c.job.Lease} }

// refuse ends the attempt with a mistake of its handler.
func (c *call[T]) refuse(err error) error {
	return c.attempt.Fail(&occurrence.StepError{Step: c.name, Err: err})
}
