package relay

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/internal/meta"
	"github.com/countersign/countersign/internal/valid"
)

// Limits and defaults.
const (
	DefaultLease     = 30 * time.Second
	MaxLease         = 10 * time.Minute // longer leases are shortened to this
	MaxOwners        = 100              // of one claim
	MaxEffects       = 100              // of one owner in one claim
	MaxKinds         = 100              // of a relay
	MaxPageLimit     = 1_000
	DefaultPageLimit = 100
	MaxErrorBytes    = 4 << 10 // of an error's text; a longer one loses its middle

	DefaultAttemptLimit = 50               // of attempts in a row that end with their relay, before an effect is parked
	FirstRetry          = time.Second      // the delay after the first failure
	LongestRetry        = 10 * time.Minute // the delay doubles with each failure, up to this
)

// Store is the part of a backend that a [Relay] needs. Every backend implements it.
//
// If the error of a request is an [*UnknownOutcomeError], you can repeat it. If the first one was
// carried out, the repetition of a claim finds other owners, and that of a settlement gets a
// [*LeaseLostError].
type Store interface {
	// ClaimEffects leases owners that have effects to publish, and returns the first effects of each. It
	// can wait until there are some. Until the lease ends, no other relay gets effects of that owner.
	ClaimEffects(ctx context.Context, req ClaimEffects) ([]Claimed, error)

	// SettleEffects records the receipts of effects that were published, and ends or renews the lease.
	// The receipts get the owner's current fence. If the lease was lost, nothing is recorded, and the
	// error is a [*LeaseLostError].
	SettleEffects(ctx context.Context, req SettleEffects) (Settled, error)
}

// Operations are what operators do with effects that were parked. Every backend implements it.
type Operations interface {
	// ReadBacklog returns the kinds of effects that wait, in the order of their names. If a kind waits for long, no relay serves it, or its
	// publisher fails.
	ReadBacklog(ctx context.Context) ([]Backlog, error)

	// ListEffects returns a page of the effects of an owner, in the order of their ids, and what became of them. If the owner does
	// not exist, there are none.
	ListEffects(ctx context.Context, req ListEffects) ([]EffectStatus, error)

	// ListParked returns the parked effects, the longest parked first.
	ListParked(ctx context.Context, req ListParked) (Page, error)

	// RetryParked makes a parked effect pending again, with new attempts. The messages that have waited for it follow
	// it. If the effect is not parked, the error is a [*NotParkedError].
	RetryParked(ctx context.Context, req ResolveParked) (Settled, error)

	// SkipParked gives up a parked effect: it gets a receipt with the outcome rejected, and is never
	// published again. If it is not parked, the error is a [*NotParkedError], but see [ResolveParked].OrRetrying.
	SkipParked(ctx context.Context, req ResolveParked) (Settled, error)
}

// A Backlog is what waits of one kind of effects.
type Backlog struct {
	Kind   string
	Owners int       // whose next effect, or a timer that is due, is of this kind; about MaxBacklog in all kinds together are counted
	Since  time.Time // when the oldest of these effects was committed, became due as a timer, or was retried by an operator
	Parked int       // effects that an operator must decide about; at most MaxBacklog are counted

	// FailingOwner and FailingEffect name one of these effects that is tried again, and Error says why it has failed. They are empty
	// if none has.
	FailingOwner, FailingEffect, Error string
}

// MaxBacklog is how many owners, and how many parked effects, [Operations.ReadBacklog] looks at.
const MaxBacklog = 1_000

// ClaimEffects is the request of [Store.ClaimEffects].
type ClaimEffects struct {
	Relay string        // identifies the relay; it must be unique among all relays in all processes
	Kinds []string      // the kinds of effects to publish, "" for those without a kind; an empty list is all kinds
	Lease time.Duration // 0 is DefaultLease; a longer one than MaxLease is shortened to that

	Owners  int // at most; 0 is 1
	Effects int // of each owner, at most; 0 is MaxEffects

	// Bytes is the most that the payloads of all owners may have together, unless the claim has only one effect. 0
	// leaves the size to the store. A [Relay] sets it while it holds many bytes. An adapter may ignore it: the relay
	// then needs more memory for a backlog of large payloads.
	Bytes int

	// KindLimits has the most owners to lease for some kinds. An owner counts for the kind of its first effect.
	// If the map is not nil, a backlog of one kind hides no other: the claim takes each owner from the kind
	// that has the most room left. A kind without an entry has room for Owners, and wins a tie.
	// With nil, the claim takes owners from among those that have waited longest.
	KindLimits map[string]int

	// AttemptLimit is after how many attempts an effect is parked. With 0, and for a [Message], only attempts that have ended
	// without any news count: see [DefaultAttemptLimit].
	AttemptLimit int

	// SeparateSuspects keeps an effect that kills its process from using up the attempts of others. The claim leaves out
	// the owners that must not run beside the leases that such claims hold on this store handle:
	//
	//   - After two attempts that have ended without any news, an effect begins when the previous one of that sort was
	//     settled, or has run for 250 ms.
	//   - After three, or after one if its next attempt is the last, it runs alone.
	//
	// A [Relay] sets it, and the built-in backends and all drivers obey it. An adapter may ignore it. An effect that
	// kills its process then costs an attempt of each effect that is published beside it, so healthy effects can be
	// parked together with it. None of them is lost.
	SeparateSuspects bool

	// Wait is how long to wait if there is nothing to publish. 0 does not wait.
	Wait time.Duration

	// Logger learns of the effects that this request parks. It can be nil, and an adapter may ignore it.
	Logger *slog.Logger `json:"-"`
}

// Check returns the first error in the request: a [*countersign.MalformedError] or a
// [*countersign.LimitError].
func (r ClaimEffects) Check() error {
	if err := countersign.CheckIdentity("relay", r.Relay); err != nil {
		return err
	}
	if n := len(r.Kinds); n > MaxKinds {
		return &countersign.LimitError{Field: "kinds", Unit: "items", Limit: MaxKinds, Actual: int64(n)}
	}
	for _, kind := range r.Kinds {
		if kind == "" {
			continue
		}
		if err := countersign.CheckIdentity("kind", kind); err != nil {
			return err
		}
	}
	for _, limit := range r.KindLimits {
		if limit < 0 {
			return &countersign.MalformedError{Field: "kind's limit", Reason: "is negative"}
		}
	}
	for _, n := range []struct {
		field string
		value int64
		limit int64
	}{
		{"owners", int64(r.Owners), MaxOwners}, {"effects", int64(r.Effects), MaxEffects}, {"attempt limit", int64(r.AttemptLimit), 1 << 31},
		{"lease", int64(r.Lease), 1<<63 - 1}, {"wait", int64(r.Wait), 1<<63 - 1},
		{"bytes", int64(r.Bytes), 1<<63 - 1},
	} {
		switch {
		case n.value < 0:
			return &countersign.MalformedError{Field: n.field, Reason: "is negative"}
		case n.value > n.limit:
			return &countersign.LimitError{Field: n.field, Unit: "items", Limit: n.limit, Actual: n.value}
		}
	}
	return nil
}

// A Lease is a relay's hold on an owner's effects.
type Lease struct {
	Owner string
	Epoch uint64 // it increases with each lease of the owner
}

// Claimed is what a relay may publish.
type Claimed struct {
	Lease
	Publications []Publication // in their order
	AskedAt      time.Time     // just before the lease began, by this process's clock: runners count the lease from then
}

// payloadBytes returns the size of its payloads.
func (c Claimed) payloadBytes() (size int64) {
	for i := range c.Publications {
		size += int64(len(c.Publications[i].Effect.Payload.Bytes))
	}
	return size
}

func (c Claimed) firstKind() string {
	if len(c.Publications) == 0 {
		return ""
	}
	return c.Publications[0].Effect.Kind
}

// A Publication is an effect that is to be published.
type Publication struct {
	// ID identifies the publication. It is the same in every attempt, and no other effect has it. It is a UUID. A copy of
	// the store has the same ids, so run relays only on one of them.
	ID     string
	Owner  string
	Effect durable.Effect

	Attempt int // 1 for the first one

	// Repeated says that the effect may have been published before, for example because a relay has crashed.
	Repeated bool

	// CommittedAt is when the effect was stored, by the store's clock. A look-up need not search what the receiver got before.
	CommittedAt time.Time

	Trace string // of the commit, as it is stored. Send the [TraceHeaders] instead

	// Meta has the values of [countersign.WithMeta]. A relay puts them into the publisher's context. It is not for
	// receivers.
	Meta meta.Values `json:"-"`

	// Label stands for the effect's data subject and tenant. A relay passes it on to what the publisher records. It is not for receivers.
	Label string `json:"-"`
}

// A Result is how the publication of an effect has ended.
type Result struct {
	EffectID string
	Outcome  durable.Outcome
	Reason   string // why it was rejected; optional, truncated to MaxErrorBytes
}

// SettleEffects is the request of [Store.SettleEffects].
type SettleEffects struct {
	Lease
	Results []Result // of effects that the lease covers; they get their receipts

	// Failed is the id of the effect that could not be published, or empty. It is tried again after a
	// pause, or parked after its last attempt.
	Failed string
	Error  string // why it has failed; truncated to MaxErrorBytes
	Park   bool   // park it now, because another attempt can't help

	// RetryAfter is the shortest pause before Failed is tried again, if its receiver has asked for one. It never shortens
	// the usual pause. More than 24 hours count as 24 hours.
	RetryAfter time.Duration

	// Interrupted is the id of the effect whose publication did not end, because the relay was stopped. That is no
	// failure, but it may have been published.
	Interrupted string

	// Renew keeps the lease for this time from now on. 0 ends the lease. With Renew, Failed and Interrupted must be empty.
	Renew time.Duration

	// Logger learns of the effects that this request parks. It can be nil, and an adapter may ignore it.
	Logger *slog.Logger `json:"-"`
}

// Check returns the first error in the request: a [*countersign.MalformedError] or a
// [*countersign.LimitError].
func (r SettleEffects) Check() error {
	if err := durable.CheckOwner(r.Owner); err != nil {
		return err
	}
	if err := valid.Integer("epoch", r.Epoch); err != nil {
		return err
	}
	if n := len(r.Results); n > MaxEffects {
		return &countersign.LimitError{Field: "results", Unit: "items", Limit: MaxEffects, Actual: int64(n)}
	}
	known := make(map[string]bool, len(r.Results))
	for _, res := range r.Results {
		if err := countersign.CheckIdentity("effect id", res.EffectID); err != nil {
			return err
		}
		if res.Outcome != durable.Applied && res.Outcome != durable.Rejected {
			return &countersign.MalformedError{Field: "outcome", Reason: "is neither applied nor rejected"}
		}
		if known[res.EffectID] || res.EffectID == r.Failed || res.EffectID == r.Interrupted {
			return &countersign.MalformedError{Field: "results", Reason: "name an effect twice"}
		}
		known[res.EffectID] = true
	}
	if r.Renew < 0 {
		return &countersign.MalformedError{Field: "renewal", Reason: "is negative"}
	}
	if r.RetryAfter < 0 {
		return &countersign.MalformedError{Field: "retry after", Reason: "is negative"}
	}
	other := r.Failed + r.Interrupted
	switch {
	case other == "":
		return nil
	case r.Renew > 0:
		return &countersign.MalformedError{Field: "renewal", Reason: "is not possible after a failure"}
	case r.Failed != "" && r.Interrupted != "":
		return &countersign.MalformedError{Field: "effect", Reason: "has failed, or was interrupted: not both"}
	}
	return countersign.CheckIdentity("effect id", other)
}

// Settled is the result of requests that write.
type Settled struct {
	// Settlement tells whether the transaction has committed. It is nil if the store has committed it, and
	// set if the request was part of the caller's transaction.
	Settlement *countersign.Settlement
}

// ListEffects is the request of [Operations.ListEffects].
type ListEffects struct {
	Owner string
	ID    string // only this effect, with its payload; empty is all of them, without
	After string // ids after this one
	Limit int    // 0 is DefaultPageLimit; at most MaxPageLimit
}

// Check returns the first error in the request: a [*countersign.MalformedError] or a
// [*countersign.LimitError].
func (r ListEffects) Check() error {
	if err := durable.CheckOwner(r.Owner); err != nil {
		return err
	}
	for _, id := range []string{r.ID, r.After} {
		if err := valid.Text("effect id", id, countersign.MaxIdentityBytes); err != nil {
			return err
		}
	}
	return ListParked{Limit: r.Limit}.Check()
}

// An EffectStatus is an effect, and what became of it.
type EffectStatus struct {
	Effect      durable.Effect
	RequestedAt time.Time // the store's time of the commit
	Trace       string    // of the commit: see [countersign.Telemetry]
	Origin      Origin    `json:",omitzero"`

	// Meta has the values of [countersign.WithMeta], for its methods Get and All.
	Meta meta.Values `json:"-"`

	// While it is pending: the attempts since the first one or since the last retry by an operator, why the last one has failed, and when
	// the next one is due. All are zero if it was not tried. After a [Rejected], Error is its reason.
	Attempts int
	Error    string
	RetryAt  time.Time
	ParkedAt time.Time // zero if it is not parked

	// IsDelayed says that its last attempt has failed, and that relays wait until RetryAt. It is false once that time has come, and
	// while a relay makes the next attempt: RetryAt is then the end of its lease.
	IsDelayed bool `json:",omitzero"`

	// IsRetried says that Attempts is not zero, and leaves out the attempts before an operator's retry.
	IsRetried bool `json:",omitzero"`

	// HoldsKey says that it is a parked message, for which the later messages with its key wait. HeldBy is the id of
	// that message, in the status of each one that waits.
	HoldsKey bool   `json:",omitzero"`
	HeldBy   string `json:",omitzero"`

	Receipt    *durable.Receipt // without its payload; nil while the effect is pending
	ReceivedAt time.Time        // the store's time of the receipt
}

// ListParked is the request of [Operations.ListParked].
type ListParked struct {
	Limit int    // 0 is DefaultPageLimit; at most MaxPageLimit
	After string // Next of the page before
}

// Check returns a [*countersign.MalformedError] or a [*countersign.LimitError] if the request is
// malformed.
func (r ListParked) Check() error {
	switch {
	case r.Limit < 0:
		return &countersign.MalformedError{Field: "limit", Reason: "is negative"}
	case r.Limit > MaxPageLimit:
		return &countersign.LimitError{Field: "page", Unit: "items", Limit: MaxPageLimit, Actual: int64(r.Limit)}
	}
	return nil
}

// A Page of parked effects.
type Page struct {
	Parked []Parked
	Next   string // where the next page begins; empty if there is none
}

// Parked is an effect that could not be published.
type Parked struct {
	Owner    string
	Effect   durable.Effect
	ParkedAt time.Time
	Error    string // of the last attempt
	Origin   Origin `json:",omitzero"`

	// HoldsKey says that the later messages with its key wait until it is retried or skipped.
	HoldsKey bool `json:",omitzero"`

	// Operator is who has retried the effect last, before it was parked again, and Reason is what they have
	// said.
	Operator string
	Reason   string
}

// ResolveParked is the request of [Operations.RetryParked] and [Operations.SkipParked].
type ResolveParked struct {
	Owner    string
	EffectID string
	Operator string // who decides; the caller must have authenticated them
	Reason   string // at most MaxErrorBytes

	// OrRetrying lets SkipParked also take an effect that has failed and waits for its next attempt, unless a relay is
	// publishing it. The owner's next effect is then due at once. A failed attempt can have reached the receiver.
	OrRetrying bool
}

// Check returns the first error in the request: a [*countersign.MalformedError] or a
// [*countersign.LimitError].
func (r ResolveParked) Check() error {
	if err := durable.CheckOwner(r.Owner); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("effect id", r.EffectID); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("operator", r.Operator); err != nil {
		return err
	}
	return valid.Text("reason", r.Reason, MaxErrorBytes)
}

// LeaseLostError says that a relay does not hold the owner's effects any more: another one has claimed
// them, or the lease was settled before. Nothing was recorded. It matches [countersign.ErrRefused].
type LeaseLostError struct{ Lease Lease }

func (e *LeaseLostError) Error() string {
	return fmt.Sprintf("relay: the lease on the effects of owner %.80q in epoch %d has ended", e.Lease.Owner, e.Lease.Epoch)
}

// Is reports whether target is the error's kind.
func (e *LeaseLostError) Is(target error) bool { return target == countersign.ErrRefused }

// NotParkedError says that an operator can't decide about an effect, because it is not parked. It
// matches [countersign.ErrRefused].
type NotParkedError struct{ Owner, EffectID string }

func (e *NotParkedError) Error() string {
	return fmt.Sprintf("relay: effect %.80q of owner %.80q is not parked", e.EffectID, e.Owner)
}

// Is reports whether target is the error's kind.
func (e *NotParkedError) Is(target error) bool { return target == countersign.ErrRefused }

// UnknownOutcomeError says that a request may or may not have been carried out. Repeat it: see [Store]. An outbox message without an id can
// then be sent twice. The error matches [countersign.ErrUnknownOutcome].
type UnknownOutcomeError struct {
	Op  string // what was asked for: "claim" or "settle" for the methods of [Store]
	Err error
}

func (e *UnknownOutcomeError) Error() string {
	return fmt.Sprintf("relay: the outcome of %q is unknown: %v", e.Op, e.Err)
}

// Is reports whether target is the error's kind.
func (e *UnknownOutcomeError) Is(target error) bool { return target == countersign.ErrUnknownOutcome }

// Unwrap returns the cause.
func (e *UnknownOutcomeError) Unwrap() error { return errkind.Without(e.Err) }

// A Waker ends the delay of an effect whose last attempt has failed, which operators know as "send now". Every backend
// and each of its transactions implements it.
type Waker interface {
	// WakeEffect lets relays claim the effect now, and records the operator's act. It changes nothing if the effect is
	// due already. If the effect waits for anything else than its next attempt, or is unknown, the error says why, and
	// matches [github.com/countersign/countersign.ErrRefused].
	WakeEffect(ctx context.Context, req WakeEffect) error
}

// WakeEffect is the request of [Waker.WakeEffect].
type WakeEffect struct {
	Owner    string
	EffectID string
	Operator string // who decides it; required
	Reason   string
}
