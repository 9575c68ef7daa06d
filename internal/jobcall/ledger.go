package jobcall

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
)

// A Ledger has the record of one call, for one run of the machine. Its writes are repeated until the store accepts or refuses them.
type Ledger interface {
	// Begin begins an attempt that can take as long as limit, unless an earlier one may have had its effect, or the call has an outcome.
	// An earlier attempt without an answer is in doubt from then on.
	Begin(ctx context.Context, limit time.Duration) error
	// Resume is Begin that never begins an attempt.
	Resume(ctx context.Context) error
	// Settle records what has become of the latest attempt. A result or a refusal becomes the step's outcome in the same transaction.
	Settle(ctx context.Context, a Answer) error
	// PrepareWait returns the write that releases the job: with the delay if the call is still in doubt, and otherwise without one.
	PrepareWait(delay time.Duration) func(ctx context.Context) error
	// Record returns the record as it was after the latest request.
	Record() Record
}

// A Record is what the ledger knows about a call.
type Record struct {
	Key      string
	State    jobstep.State // Open, NotDone, GivenUp or Done
	IsBegun  bool          // the latest attempt is that of this Ledger
	Attempts int
	Reason   string // of the latest failure
	Operator string // who has given the call up

	// These are by the store's clock.
	AttemptedAt  time.Time
	ArrivesUntil time.Time // until then, the request of a call in doubt can still reach the other system
	AsOf         time.Time
}

// An Answer says what has become of an attempt.
type Answer struct {
	State  jobstep.State // Done, NotDone, Refused, or Open if nobody knows
	Result []byte        // of Done; nil if it can't be stored
	Reason string        // of the others; it must be redacted
	Error  string        // of Open, for the job's steps: in a flow the error's text, and otherwise Reason
}

// A Description is what the requests to the ledger say about a call.
type Description struct {
	Job         occurrence.Claimed
	Name        string
	ProviderKey string
	Form        string // a [jobstep.Form] as JSON
	HasLookUp   bool
}

// Ledgers opens the ledger of a call. Package ack implements it, because the ledger's requests are declared there.
type Ledgers interface {
	// Open needs a db that is an ack.CallStore. It makes no request.
	Open(db receipt.Store, d Description) Ledger
}

// A Carrier gives the type that embeds it the zero value of L, and no exported method. So package ack hands its [Ledgers] to package
// flow without a public name.
type Carrier[L Ledgers] struct{}

func (Carrier[L]) callLedgers() Ledgers {
	var ledgers L
	return ledgers
}

// LedgersOf returns what an ack.Gate carries, also a zero one.
func LedgersOf(gate interface{ callLedgers() Ledgers }) Ledgers { return gate.callLedgers() }
