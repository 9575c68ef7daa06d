package jobcall

import (
	"cmp"
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/untyped"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
)

// A Call is one call of a job. Its functions return a pointer to their result, of the type that [Run] gets: see package [untyped].
type Call struct {
	Store   receipt.Store // the worker's; it must be an ack.CallStore
	Ledgers Ledgers
	Job     occurrence.Claimed
	Name    string // under which it is stored
	Label   string // names it in errors; empty is Name
	Do      func(ctx context.Context, key string) (result any, err error)
	LookUp  func(ctx context.Context, key string) (result any, found bool, err error) // can be nil
	Policy  Policy
}

// A Policy has the decisions that are the caller's.
type Policy struct {
	// IsOfFlow says that the call has the limits of a flow's step, that the text of its error is stored, and that an
	// operator's evidence must not leave fields of its result unset.
	IsOfFlow bool
	// ReadSteps replaces the read of all the job's receipts, unless it is nil.
	ReadSteps func(ctx context.Context) ([]receipt.Receipt, error)

	// OnlyLooksUp never lets an attempt begin. It is for a call in doubt, if its caller must decide again before it is repeated.
	OnlyLooksUp bool
	// RepeatsAfterCrash makes a call again at once if its look-up finds nothing, and the job has already lost an attempt for it.
	// Otherwise the outcome is [NoEffect].
	RepeatsAfterCrash bool

	// IsFinal reports whether an error of the function says that the call has had no effect, and never will.
	IsFinal func(err error) bool
	// StoresRefusal stores such an error as the step's outcome. Otherwise the ledger only learns that the call has had no effect, and
	// the caller must keep it from being made again.
	StoresRefusal bool

	LookUpTimeout time.Duration
}

// A Kind says how a run of the machine has ended.
type Kind int

// The kinds of outcomes.
const (
	Done        Kind = iota + 1 // the call has happened, and its result is stored
	NoEffect                    // an attempt has failed without an effect, and another one can follow
	Refused                     // the function has returned a final error
	Decided                     // the call was refused or given up before, or under [Policy].OnlyLooksUp is known to have had no effect
	Halted                      // the job's attempt is halted, for example because the call is in doubt
	Interrupted                 // the context or the lease has ended, and nothing new is known about the call
)

// An Outcome is how a run of the machine has ended.
type Outcome struct {
	Kind Kind
	Err  error        // nil only with Done
	Halt jobstep.Halt // of Halted. It can come from another step, and is zero if a job without a worker was not released

	// IsUnstored says that a flow must store the result of Done itself. It is too large for an effect receipt, and an operator's
	// evidence has already settled the call.
	IsUnstored bool

	step jobstep.Step // of Done
}

// Run makes a call, or finds out what has become of it. result points to a zero value, which gets the result if the outcome is [Done].
// The deadline of ctx tells the ledger how long the call can be under way.
func Run(ctx context.Context, c Call, result any) (outcome Outcome) {
	m := &machine{Call: c, resultType: untyped.TypeOf(result), attempt: jobstep.Of(c.Job)}
	if err := m.check(ctx); err != nil {
		return m.refuse(err)
	}
	if err := m.attempt.Interrupted(ctx); err != nil {
		return m.end(Interrupted, err)
	}
	enter := m.attempt.Enter
	if c.Policy.IsOfFlow {
		enter = m.attempt.EnterChecked
	}
	if err := enter(ctx, c.Name); err != nil {
		return m.refuse(err)
	}
	defer func() { m.attempt.Leave(ctx, c.Name, outcome.Err) }()
	outcome = m.run(ctx)
	if outcome.Kind != Done {
		return outcome
	}
	if err := jobstep.Decode(outcome.step, result); err != nil {
		return m.refuse(err)
	}
	return outcome
}

func (c Call) check(ctx context.Context) error {
	switch {
	case ctx == nil || c.Store == nil || c.Do == nil:
		return &countersign.MalformedError{Field: "context, database or function", Reason: "is nil"}
	case c.Job.GlobalID == "":
		return &countersign.MalformedError{Field: "job", Reason: "was not claimed"}
	case jobstep.IsTx(c.Store):
		return jobstep.ErrInside
	}
	return nil
}

func (c Call) label() string { return cmp.Or(c.Label, c.Name) }

func (c Call) providerKey() string { return jobstep.ProviderKey(c.Job.GlobalID, c.Name) }
