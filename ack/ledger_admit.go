package ack

import (
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/valid"
)

// AdmitDelivery is the request of [Ledger.AdmitDelivery].
type AdmitDelivery struct {
	Request string // a new id; repetitions of the request have the same one. Empty: repetitions count again

	Key           string
	Fingerprints  []Fingerprint // under each version that the contract knows, the current one first
	SchemaVersion uint32
	Delivery      string // the broker's id
	ReceiveCount  int
	DeliveryEnds  time.Time
	PublishedAt   time.Time // zero if the broker doesn't say
	Terms         Terms

	// Malformed says why nobody can handle the message. Then the delivery is only kept in the list of refused ones.
	Malformed string
	// Refusal is what such a delivery is listed as: [Conflict], [RetentionGap] or [Exhausted]. Empty is [Malformed].
	Refusal Refusal

	// KindSum is a hash of the message's Kind, or 0 if that says nothing about its identity. If the record has one too,
	// and they differ, the delivery is a [Conflict].
	KindSum int64 `json:",omitzero"`

	// KeyIsPosition says that the key is a position in a stream: see [OtherPublication].
	KeyIsPosition bool

	// FormerKey is a key under which the message may have been admitted before: see [OtherKey].
	FormerKey string `json:",omitzero"`

	// HasOwnAlarm says that an [Exhausted] message becomes a dead letter that can be replayed, or a quarantined job.
	// Those raise the alarm, so the store does not note the message as its consumer's latest refusal.
	HasOwnAlarm bool `json:"-"`

	// Owner reserves the message, if it is free and not finished. It identifies one worker and one delivery.
	Owner string
	// Attempt begins an attempt with this id, if the reservation allows one. For [ExternalWithKey], its provider key is
	// [Record.NextProviderKey].
	Attempt string
	// Steps follow at once. If they can't, or if the message was delivered before, nothing is written, and the error is a
	// [*RefusedError].
	Steps []Step

	// Job is set by the call of a flow. Leave it zero.
	Job JobCall `json:",omitzero"`
}

// Check returns the first error in the request: a [*countersign.MalformedError] or a [*countersign.LimitError].
func (r AdmitDelivery) Check() error {
	if err := countersign.CheckIdentity("key", r.Key); err != nil {
		return err
	}
	if err := r.Job.check(r.Key); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("delivery", r.Delivery); err != nil {
		return err
	}
	for _, id := range []struct{ field, id string }{{"former key", r.FormerKey}, {"request", r.Request}, {"owner", r.Owner}, {"attempt", r.Attempt}} {
		if err := valid.Text(id.field, id.id, countersign.MaxIdentityBytes); err != nil {
			return err
		}
	}
	if err := valid.RetentionPeriod("time to keep the record", r.Terms.KeepFor); err != nil {
		return err
	}
	switch t := r.Terms; {
	case !slices.Contains([]Refusal{"", Malformed, Conflict, RetentionGap, Exhausted}, r.Refusal):
		return &countersign.MalformedError{Field: "refusal", Reason: "is none of those that are listed"}
	case r.Malformed != "":
		return valid.Text("reason", r.Malformed, MaxReasonBytes)
	case len(r.Fingerprints) == 0:
		return &countersign.MalformedError{Field: "fingerprint", Reason: "is missing"}
	case len(r.Fingerprints) > maxFingerprints:
		return &countersign.LimitError{Field: "fingerprints", Unit: "items", Limit: maxFingerprints, Actual: int64(len(r.Fingerprints))}
	case r.Attempt != "" && r.Owner == "":
		return &countersign.MalformedError{Field: "attempt", Reason: "needs an owner"}
	case r.ReceiveCount < 0:
		return &countersign.MalformedError{Field: "receive count", Reason: "is negative"}
	case t.Lease <= 0, t.AttemptLimit < 0, t.ProviderWindow < 0:
		return &countersign.MalformedError{Field: "terms", Reason: "have a negative value, or no lease"}
	case r.Steps != nil:
		if err := (RecordEvidence{Key: r.Key, Owner: r.Owner, Steps: r.Steps}).Check(); err != nil {
			return err
		}
	}
	return r.Terms.Effect.check()
}

// A Refusal says why a delivery was not admitted.
type Refusal string

// The refusals of deliveries.
const (
	Conflict     Refusal = "conflict"      // another message has this key
	RetentionGap Refusal = "retention_gap" // it has no record, and is so old that its record may have been deleted
	Malformed    Refusal = "malformed"     // nobody can handle it
	// OtherVersion: the record has a fingerprint of a version that the request doesn't have. The delivery is not recorded. A newer
	// worker can compare it.
	OtherVersion Refusal = "other_version"
	// OtherPublication: the key is a position in a stream, and its record belongs to another message that was there. The delivery is
	// not recorded.
	OtherPublication Refusal = "other_publication"
	// OtherKey: the key has no record, but the request's FormerKey has one. The delivery is not recorded. Decide
	// whether that record is the message's, and repeat the request under one of the two keys.
	OtherKey Refusal = "other_key"
	// Exhausted: the message has used up its attempts, its deliveries or its time at the broker without being handled.
	Exhausted Refusal = "exhausted"
)

// Admitted is the result of [Ledger.AdmitDelivery].
type Admitted struct {
	Record  Record  // after the request. If the delivery was refused: the record that has its key, if there is one
	Refused Refusal // empty if the delivery was admitted

	// Label has the data subject that an earlier delivery's handler has named, as for [countersign.WithDataSubject].
	// It is empty if there is none, if only the acknowledgment is left to do, and for another message with this key.
	Label string

	// Settlement tells whether the transaction has committed. It is nil if the store has committed it, and set if the
	// request was part of the caller's transaction.
	Settlement *countersign.Settlement
}
