package flow

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/occurrence"
)

// A Flow is a kind of flow, with the types of its input and its result. It is safe for concurrent use.
type Flow[In, Out any] struct {
	name    string
	options Options
	keyOf   func(In) string // of [Flow.WithLimitKey], or nil
}

// Options are the settings of a [Flow]. The zero value is useful.
type Options struct {
	// These limit the runs of the flows, as in [occurrence.JobOptions]. A flow that waits takes no place.
	// A Concurrency of 0 is [occurrence.DefaultConcurrency] over all workers. Use [occurrence.Unlimited] to let more workers run more flows.
	Concurrency int
	RateLimit   occurrence.RateLimit
	Limits      []*occurrence.Limit

	// These are the defaults of the steps: see [Attempts], [Backoff] and [Timeout].
	Attempts int
	Backoff  func(attempt int) time.Duration
	Timeout  time.Duration

	// Strict turns on three rules that keep a small slip from costing money. Set it in new code. Without it, the worker logs one warning
	// for each rule that would have applied.
	//
	//   - A flow is held while its input has a non-zero field that this code doesn't know, because [Flow.Continue] would delete it.
	//   - A flow is held at a [First] whose deadline has fired in the previous round, unless it has waited or taken a signal since.
	//   - Under a named limit with a rate, each attempt of a [Step] or a [Call] has a run of its own, so that the rate counts it.
	Strict bool
}

// Define returns a kind of flow. If anything is malformed, Start and the worker's Run return the error.
func Define[In, Out any](name string, o Options) *Flow[In, Out] {
	return &Flow[In, Out]{name: name, options: o}
}

// Trigger returns the trigger of the flow's jobs.
func (d *Flow[In, Out]) Trigger() string { return jobstep.FlowTrigger(d.nameOrEmpty()) }

func (d *Flow[In, Out]) nameOrEmpty() string {
	if d == nil {
		return ""
	}
	return d.name
}

func (d *Flow[In, Out]) check() error {
	if d == nil {
		return &countersign.MalformedError{Field: "flow", Reason: "is nil"}
	}
	if err := flowstore.CheckName(d.name); err != nil {
		return err
	}
	if d.options.Attempts < 0 || d.options.Timeout < 0 {
		return &countersign.MalformedError{Field: "flow's attempts or timeout", Reason: "is negative"}
	}
	if err := jsonvalue.CheckExported[In](); err != nil {
		return &countersign.MalformedError{Field: "flow's input", Reason: "can't be stored as JSON: " + err.Error()}
	}
	return checkStorable[Out]()
}

// job returns the kind of job that carries the flow. Its payload stays JSON, because a run compares it with the input's type.
func (d *Flow[In, Out]) job() *occurrence.Job[json.RawMessage] {
	// A run has no time limit of its own. Each step has one, and so has the handler between two steps.
	o := occurrence.JobOptions{Concurrency: d.options.Concurrency, RateLimit: d.options.RateLimit, Limits: d.options.Limits, Timeout: longestTimeout}
	return occurrence.Define[json.RawMessage](d.Trigger(), o)
}

// Start records a flow, in a backend or in a transaction, as [occurrence.Job.Record] does. o can be nil. With an ID in it, starting the
// flow again changes nothing, and with another input that is an [*occurrence.IDConflictError].
func (d *Flow[In, Out]) Start(ctx context.Context, db occurrence.Recorder, input In, o *occurrence.RecordOptions) (Ref[Out], error) {
	if err := d.check(); err != nil {
		return Ref[Out]{}, err
	}
	text, err := encodeInput(input)
	if err != nil {
		return Ref[Out]{}, err
	}
	var options occurrence.RecordOptions
	if o != nil {
		options = *o
	}
	if _, _, isChild := jobstep.ParseChildID(options.ID); isChild {
		return Ref[Out]{}, &countersign.MalformedError{Field: "flow's id", Reason: "is that of a child"}
	}
	options.LimitKey, err = jobstep.LimitKey(options.LimitKey, d.keyOf, input)
	if err != nil {
		return Ref[Out]{}, err
	}
	if options.ID == "" && ctx != nil {
		options.ID = rand.Text()
		ctx = port.Mark(ctx, func(m *port.Marks) { m.FreshID = port.JobName{Trigger: d.Trigger(), ID: options.ID} })
	}
	recorded, err := d.job().Record(ctx, db, text, &options)
	if err != nil {
		return Ref[Out]{}, err
	}
	ref := d.Ref(options.ID).In(options.Scope)
	if recorded.ID == ref.address().Job() {
		return ref, nil
	}
	other, err := db.ReadOccurrence(ctx, jobRead(ref.scope, recorded.ID)) // that has the unique key
	ref.id = other.IdempotencyID
	return ref, err
}

// jobRead returns the request for the job of a flow, whose cost does not grow with the rounds.
func jobRead(scope countersign.Scope, id string) occurrence.ReadOccurrence {
	return occurrence.ReadOccurrence{Scope: scope, ID: id, OnlyCurrentRound: port.FlagIf(true)}
}

// Handle sets the worker's handler for these flows. It must depend only on its input and on the outcomes of its steps.
func (d *Flow[In, Out]) Handle(w *occurrence.Worker, handler func(f *Run, input In) (Out, error)) {
	if w == nil {
		return // its Run returns the error
	}
	worker := jobstep.WorkerOf(w)
	err := d.check()
	if err == nil && handler == nil {
		err = &countersign.MalformedError{Field: "handler", Reason: "is nil"}
	}
	if err != nil {
		worker.Err = errors.Join(worker.Err, fmt.Errorf("flow %.80q: %w", d.nameOrEmpty(), err))
		return
	}
	p := &program{name: d.name, defaults: d.options.settings(), isStrict: d.options.Strict, worker: worker, handler: onJSON(handler)}
	worker.Flows = append(worker.Flows, p.check)
	d.job().WithLimitKey(d.limitKeyOfJSON()).Handle(w, p.run)
}

func (o Options) settings() settings {
	return settings{
		attempts: cmp.Or(o.Attempts, occurrence.DefaultAttemptLimit),
		backoff:  o.Backoff,
		timeout:  cmp.Or(o.Timeout, occurrence.DefaultTimeout),
	}
}

// onJSON returns a handler that takes and returns stored values.
func onJSON[In, Out any](handler func(f *Run, input In) (Out, error)) func(f *Run, input []byte) ([]byte, error) {
	return func(f *Run, text []byte) ([]byte, error) {
		input, unknownField, err := decodeAndCompare[In](text)
		if err != nil {
			return nil, f.holdForCode("its input %v", err)
		}
		if err := f.checkUnknownField(unknownField); err != nil {
			return nil, err
		}
		result, err := handler(f, input)
		if err != nil {
			return nil, err
		}
		text, err = encodeValue(result)
		if err != nil {
			return nil, f.holdForCode("its handler has returned what can't be stored: %v", err)
		}
		return text, nil
	}
}
