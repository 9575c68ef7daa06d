package ack

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"time"

	"github.com/countersign/countersign/internal/jobcall"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/receipt"
)

// callCarrier lets package flow reach the ledger of calls, which has no exported name.
type callCarrier = jobcall.Carrier[callLedgers] //nolint:unused // package jobcall calls its method

type callLedgers struct{}

// Open implements [jobcall.Ledgers].
func (callLedgers) Open(db receipt.Store, d jobcall.Description) jobcall.Ledger {
	return &callLedger{db: db.(CallStore), call: d, key: jobstep.CallKey(d.Job.ID, d.Name), owner: rand.Text()}
}

// A callLedger makes the requests about the record of one call. It implements [jobcall.Ledger].
type callLedger struct {
	db     Ledger
	call   jobcall.Description
	key    string
	owner  string // of its reservations, and the id of its attempt
	record Record // as it was after the latest request
}

func (l *callLedger) Record() jobcall.Record {
	r := l.record
	state := jobstep.Done
	switch {
	case r.State == EffectIndeterminate, r.hasOpenCall():
		state = jobstep.Open
	case r.State == TerminalFailure:
		state = jobstep.GivenUp
	case r.State == Reserved, r.State == "":
		state = jobstep.NotDone
	}
	return jobcall.Record{
		Key: r.Key, State: state, IsBegun: r.Attempt == l.owner, Attempts: r.Attempts, Reason: r.Reason, Operator: r.Operator,
		AttemptedAt: r.AttemptedAt, ArrivesUntil: r.DeliveryEnds, AsOf: r.AsOf,
	}
}

func (l *callLedger) Begin(ctx context.Context, limit time.Duration) error {
	req := l.admission()
	req.Owner = l.owner
	req.Attempt = l.owner
	req.Terms.Lease = limit
	return l.admit(ctx, req)
}

func (l *callLedger) Resume(ctx context.Context) error { return l.admit(ctx, l.admission()) }

func (l *callLedger) admit(ctx context.Context, req AdmitDelivery) error {
	return jobstep.Save(ctx, func(ctx context.Context) error { // an unknown outcome would put a call in doubt that was never made
		admitted, err := l.db.AdmitDelivery(ctx, req)
		if err == nil {
			l.record = admitted.Record
		}
		return err
	})
}

func (l *callLedger) PrepareWait(delay time.Duration) func(ctx context.Context) error {
	req := l.admission()
	req.Job.Wait = delay
	return func(ctx context.Context) error {
		_, err := l.db.AdmitDelivery(ctx, req)
		return err
	}
}

// admission returns a request with the preset contract of all calls: no attempt limit, no blind repetition, and no expiry.
func (l *callLedger) admission() AdmitDelivery {
	terms := Terms{Version: 1, Effect: ExternalWithKey, Lease: DefaultLease}
	if !l.call.HasLookUp {
		terms.Effect = ExternalWithoutLookup
	}
	job := l.jobCall()
	job.ProviderKey = l.call.ProviderKey
	job.Form = l.call.Form
	return AdmitDelivery{Request: rand.Text(), Key: l.key, Fingerprints: []Fingerprint{FingerprintOf(1, l.call.Name)}, Delivery: l.call.Job.ID, Terms: terms, Job: job}
}

func (l *callLedger) jobCall() JobCall {
	return JobCall{Scope: l.call.Job.Scope, Lease: l.call.Job.Lease}
}

func (l *callLedger) Settle(ctx context.Context, a jobcall.Answer) error {
	job := l.jobCall()
	outcome := Step{Event: Denied, Value: repeat.ErrorText(a.Reason, MaxReasonBytes)}
	switch a.State {
	case jobstep.Done:
		job.Result = string(a.Result)
		outcome = Step{Event: Evidenced, Value: jobstep.Answered}
	case jobstep.Refused:
		job.Refusal = cmp.Or(outcome.Value, "refused")
	case jobstep.Open:
		job.Error = a.Error
		outcome.Event = ResponseLost
	}
	return l.settle(ctx, job, outcome)
}

// settle records what has become of the latest attempt: [Evidenced], [Denied] or [ResponseLost]. If another worker has taken the job
// over, an answer still counts, as long as no other attempt has begun and nobody has decided otherwise.
func (l *callLedger) settle(ctx context.Context, job JobCall, outcome Step) error {
	err := l.recordOutcome(ctx, job, outcome)
	if refused, ok := errors.AsType[*RefusedError](err); !ok || refused.Reason != StaleOwner {
		return err
	}
	var current Record
	readErr := jobstep.Save(ctx, func(ctx context.Context) (err error) {
		current, err = l.db.GetEvidence(ctx, l.key)
		return err
	})
	isOpen := current.State == EffectIndeterminate && outcome.Event != ResponseLost || current.State == Reserved && outcome.Event == Evidenced
	if readErr != nil || current.Attempt != l.record.Attempt || !isOpen {
		return err
	}
	l.record = current
	return l.recordOutcome(ctx, job, outcome)
}

func (l *callLedger) recordOutcome(ctx context.Context, job JobCall, outcome Step) error {
	req := RecordEvidence{Request: rand.Text(), Key: l.key, Owner: l.owner, FencingVersion: l.record.FencingVersion, Job: job}
	if l.record.Owner != l.owner {
		req.Steps = []Step{{Event: Reserve}}
	}
	switch {
	case l.record.State == EffectIndeterminate && outcome.Event == Evidenced:
		outcome.Event = Found
	case l.record.State == EffectIndeterminate && outcome.Event == Denied:
		outcome = Step{Event: Absent}
	}
	req.Steps = append(req.Steps, outcome, Step{Event: GiveBack})
	return jobstep.Save(ctx, func(ctx context.Context) error {
		recorded, err := l.db.RecordEvidence(ctx, req)
		if err == nil {
			l.record = recorded.Record
		}
		return err
	})
}
