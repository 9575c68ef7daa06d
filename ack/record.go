package ack

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/clockjump"
)

// A Record is the evidence about one message. It has no part of the message itself.
type Record struct {
	Key           string      `json:"-"` // the contract's scope and the message's key; the same in all deliveries
	State         State       `json:"state"`
	Terms         Terms       `json:"terms"`
	Fingerprint   Fingerprint `json:"fingerprint"`
	KindSum       int64       `json:"kind_sum,omitzero"`       // of the first delivery: see [AdmitDelivery]
	SchemaVersion uint32      `json:"schema_version,omitzero"` // of the message

	Delivery     string    `json:"delivery"` // the latest one
	ReceiveCount int       `json:"receive_count,omitzero"`
	DeliveryEnds time.Time `json:"delivery_ends,omitzero"` // when the broker gives the message to somebody else
	Deliveries   int       `json:"deliveries"`
	Anomalies    int       `json:"anomalies,omitzero"` // deliveries after the broker had confirmed the acknowledgment
	Conflicts    int       `json:"conflicts,omitzero"` // deliveries of other messages with this key

	Owner          string    `json:"owner,omitzero"` // who has reserved the message
	FencingVersion uint64    `json:"fencing_version,omitzero"`
	ReservedAt     time.Time `json:"reserved_at,omitzero"`
	LeaseUntil     time.Time `json:"lease_until,omitzero"` // the end of the reservation
	Renewals       int       `json:"renewals,omitzero"`
	LeasesLost     int       `json:"leases_lost,omitzero"` // reservations that have ended without being given back

	Handoff     string    `json:"handoff,omitzero"`      // what was handed over to a relay
	Attempt     string    `json:"attempt,omitzero"`      // the id of the latest one
	AttemptedAt time.Time `json:"attempted_at,omitzero"` // when that began; zero if an older release has written the record since
	Attempts    int       `json:"attempts,omitzero"`     // since the record was last reopened
	Unanswered  bool      `json:"unanswered,omitzero"`   // nobody has said how the latest attempt has ended
	Denied      bool      `json:"denied,omitzero"`       // it certainly had no effect
	Doubtful    bool      `json:"doubtful,omitzero"`     // an attempt before the latest one had no answer either
	Denials     int       `json:"denials,omitzero"`
	ProviderKey string    `json:"provider_key,omitzero"` // of the latest attempt
	KeySince    time.Time `json:"key_since,omitzero"`    // when that key was used first

	// HandoffOutcome is what the receipt of the handoff said. The store sets it only when it erases that receipt with its owner.
	HandoffOutcome durable.Outcome `json:"handoff_outcome,omitzero"`

	Evidence       string    `json:"evidence,omitzero"` // the id under which the effect, or a dead letter, is found
	EvidencedAt    time.Time `json:"evidenced_at,omitzero"`
	Reference      string    `json:"reference,omitzero"`    // of the commit in your database that knows the evidence
	CommittedAt    time.Time `json:"committed_at,omitzero"` // when Reference was recorded; zero if an older release has written the record since
	AcknowledgeAt  time.Time `json:"acknowledge_at,omitzero"`
	AcknowledgedAt time.Time `json:"acknowledged_at,omitzero"`
	Reason         string    `json:"reason,omitzero"` // of the latest failure

	// AcknowledgedDelivery is the delivery for which the broker has confirmed the acknowledgment. It is empty if an older release has
	// written the record since.
	AcknowledgedDelivery string `json:"acknowledged_delivery,omitzero"`

	Operator       string    `json:"operator,omitzero"` // who has decided by hand
	OperatorReason string    `json:"operator_reason,omitzero"`
	OperatorAt     time.Time `json:"operator_at,omitzero"`

	PublishedAt time.Time `json:"published_at,omitzero"` // of the first delivery, if its key is a position: see [OtherPublication]
	ReceivedAt  time.Time `json:"received_at"`
	ExpiresAt   time.Time `json:"expires_at,omitzero"` // the earliest time to delete the record; zero is never

	Request string    `json:"request,omitzero"` // the id of the latest request
	AsOf    time.Time `json:"-"`                // the store's time when the record was read
}

// IsOverdue reports whether the record has expired, and still waits for its message to come again. It is never pruned.
func (r Record) IsOverdue() bool {
	waits := r.State == Received || r.State == Reserved || r.State == PendingEffect
	return waits && !r.IsReserved() && !r.ExpiresAt.IsZero() && !r.ExpiresAt.After(r.AsOf)
}

// IsReserved reports whether a worker holds the message.
func (r Record) IsReserved() bool { return r.Owner != "" && r.LeaseUntil.After(r.AsOf) }

// CanReopen reports whether an operator can give the message new attempts: it has used up its attempts, the last one certainly had no
// effect, no call is in doubt, and no local transaction has committed a handoff. See [Resolution].
func (r Record) CanReopen() bool {
	isExhausted := r.Terms.AttemptLimit > 0 && r.Attempts >= r.Terms.AttemptLimit
	hadNoEffect := r.Denied || r.isHarmless() // an outage or a crash can end the last attempt without a denial
	return r.State == TerminalFailure && isExhausted && hadNoEffect && !r.Unanswered && !r.isHandedOver()
}

// isHandedOver reports whether a local transaction has committed the record's handoff.
func (r Record) isHandedOver() bool { return r.Handoff != "" && r.Terms.Effect == LocalWithOutbox }

// hasOpenCall reports whether a call to another system has no answer, although the state does not say so yet.
func (r Record) hasOpenCall() bool {
	return r.Unanswered && r.Terms.Effect.isExternal() && (r.State == Reserved || r.State == PendingEffect)
}

// isHarmless reports whether the latest attempt can be made again, however it has ended.
func (r Record) isHarmless() bool { return !r.Terms.Effect.isExternal() && r.Handoff == "" }

// isKeyRecognised reports whether the other system would still recognise a repetition of the latest call.
func (r Record) isKeyRecognised() bool {
	return r.ProviderKey != "" && !clockjump.IsAhead(r.KeySince, r.AsOf) && r.AsOf.Before(r.KeySince.Add(r.Terms.ProviderWindow))
}

// canRepeatCall reports whether a delivery may repeat the latest call under its key.
func (r Record) canRepeatCall() bool {
	return r.isKeyRecognised() && (r.Terms.AttemptLimit == 0 || r.Attempts < r.Terms.AttemptLimit)
}

// NextProviderKey returns the idempotency key for the next call to another system. It changes only with the event
// [Denied]: when a handler has returned [NotDone], and no earlier call is in doubt. After [Absent] it stays the same.
func (r Record) NextProviderKey() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %d:%s %s", r.Denials, len(r.Key), r.Key, r.Fingerprint))
	return hex.EncodeToString(sum[:16])
}

// unusedProviderKey returns a key that has the form of [Record.NextProviderKey], and that no call ever has.
func (r Record) unusedProviderKey() string {
	r.Denials = -1
	return r.NextProviderKey()
}

// Terms are what the ledger must know of a contract. Each record keeps the terms of its latest reservation. If an external call
// has no answer then, it keeps the terms of that call. KeepFor is the longest of all its deliveries, and an operator's [Absent]
// can raise AttemptLimit.
// HandoffIsComplete is the contract's AcknowledgeOnHandoff.
type Terms struct {
	Version           uint32        `json:"version"`
	Effect            EffectShape   `json:"effect"`
	HandoffIsComplete bool          `json:"handoff_is_complete,omitzero"`
	AttemptLimit      int           `json:"attempt_limit,omitzero"` // 0 is no limit
	Lease             time.Duration `json:"lease"`                  // of a reservation
	ProviderWindow    time.Duration `json:"provider_window,omitzero"`
	KeepFor           time.Duration `json:"keep_for,omitzero"` // of the evidence; 0 is for ever
}
