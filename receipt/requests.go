package receipt

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/repeat"
)

var errNoStore = &countersign.MalformedError{Field: "store", Reason: "is nil"}

// Append appends events and records a receipt: see [Store.AppendWithReceipt].
func Append(ctx context.Context, s Store, req AppendWithReceipt) (Result, error) {
	if s == nil {
		return Result{}, errNoStore
	}
	return s.AppendWithReceipt(ctx, req)
}

// Record records an effect without events: see [Store.RecordEffect].
func Record(ctx context.Context, s Store, req RecordEffect) (Result, error) {
	if s == nil {
		return Result{}, errNoStore
	}
	return s.RecordEffect(ctx, req)
}

// Get returns the receipt for a key. If there is none, it returns false.
func Get(ctx context.Context, s Store, key Key) (Receipt, bool, error) {
	found, there, err := findReceipt(ctx, s, key)
	return found.Receipt, there, err
}

// findReceipt returns false if there is no receipt.
func findReceipt(ctx context.Context, s Store, key Key) (Result, bool, error) {
	if s == nil {
		return Result{}, false, errNoStore
	}
	found, err := s.ReadReceipt(ctx, key)
	if _, none := errors.AsType[*UnknownReceiptError](err); none {
		return Result{}, false, nil
	}
	return found, err == nil, err
}

// List returns all receipts of many occurrences, in one query: see
// [Store.ListReceipts].
func List(ctx context.Context, s Store, ns countersign.Namespace, occurrences ...string) ([]Receipt, error) {
	if s == nil {
		return nil, errNoStore
	}
	return s.ListReceipts(ctx, ListReceipts{Namespace: ns, Occurrences: occurrences})
}

// A Proposal is the outcome that an attempt wants to record for an effect.
type Proposal struct {
	Sequence string // the default is [eventlog.DefaultSequence]
	Events   []eventlog.Event
	Scopes   []eventlog.Scope
	// Refused has the reasons of a final business refusal. A refusal must have no events
	// and no scopes. Don't use it for temporary problems, such as a conflict or a failed
	// store: return an error from propose instead.
	Refused  []string
	Response []byte // optional: one JSON value, at most MaxResponseBytes, kept byte for byte

	ResponseSubject string // as in [AppendWithReceipt]
}

// proposalAttempts is how often a proposal is sent while its outcome is unknown or the
// error is an [*UnsettledError].
const proposalAttempts = 3

// GetOrPropose returns the first committed outcome of an effect. If the effect has no
// receipt yet, it calls propose, and commits the events of the proposal together with
// the receipt. If another attempt commits first, the result is the receipt of that
// attempt.
//
// Warning: propose runs before the transaction, not inside it. It can run more than
// once for one effect, and rows that it writes stay even if its proposal is not used.
// So it should only compute a proposal. To commit rows of your own together with an
// answer, use package [github.com/countersign/countersign/once].
//
// If propose returns an error, nothing is recorded, and GetOrPropose returns that
// error. The same applies if the proposal is refused with a [*eventlog.ViolationsError]
// or a [*eventlog.ScopesViolatedError]. If the outcome is unknown, the proposal is sent
// again. If it stays unknown, the error is an [*UnknownOutcomeError]: call GetOrPropose
// again.
//
// The store may be that of a transaction.
func GetOrPropose(ctx context.Context, s Store, effect Effect, propose func(ctx context.Context) (Proposal, error)) (Result, error) {
	if s == nil {
		return Result{}, errNoStore
	}
	if propose == nil {
		return Result{}, &countersign.MalformedError{Field: "propose", Reason: "is nil"}
	}
	found, there, err := findReceipt(ctx, s, effect.Key)
	if err != nil || there {
		return found, err
	}
	proposal, err := propose(ctx)
	if err != nil {
		return Result{}, err
	}
	return commitProposal(ctx, s, effect, proposal)
}

func commitProposal(ctx context.Context, s Store, effect Effect, p Proposal) (Result, error) {
	if p.Refused != nil && len(p.Events)+len(p.Scopes) > 0 {
		return Result{}, &countersign.MalformedError{Field: "proposal", Reason: "is a refusal, and has events or scopes"}
	}
	for n := 1; ; n++ {
		res, err := repeat.WhileUnknown(ctx, proposalAttempts, func() (Result, error) { return sendProposal(ctx, s, effect, p) })
		if _, unsettled := errors.AsType[*UnsettledError](err); !unsettled || n == proposalAttempts || ctx.Err() != nil {
			return res, err
		}
	}
}

func sendProposal(ctx context.Context, s Store, effect Effect, p Proposal) (Result, error) {
	if p.Refused != nil {
		return s.RecordEffect(ctx, RecordEffect{Effect: effect, Reasons: p.Refused, Response: p.Response, ResponseSubject: p.ResponseSubject})
	}
	return s.AppendWithReceipt(ctx, AppendWithReceipt{
		AppendEvents: eventlog.AppendEvents{
			Sequence: eventlog.Sequence{Namespace: effect.Namespace, Name: p.Sequence},
			Events:   p.Events, Scopes: p.Scopes,
		},
		Occurrence: effect.Occurrence, Effect: effect.Effect, Epoch: effect.Epoch, Response: p.Response, ResponseSubject: p.ResponseSubject,
	})
}
