package ack

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack/internal/keys"
	"github.com/countersign/countersign/internal/errtext"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/valid"
)

const (
	maxScopeBytes = countersign.MaxIdentityBytes/2 - 1
	maxYear       = 9999 // of a time that can be stored
)

// Defaults of a [Contract].
const (
	DefaultLease = 30 * time.Second
	FirstRetry   = time.Second
	LongestRetry = 10 * time.Minute
)

// callbackTimeout is how long a contract's Lookup, DeadLetter and Fingerprints, and a source's DecodeLetter can run.
const callbackTimeout = 10 * time.Second

// A Contract says what messages must cause, how that is proved, and what happens if it can't be. Once it is in use, raise Version
// with each change. A call without an answer is judged by the [Terms] under which it was made. A message on which nothing is open
// takes those of the contract that handles it next.
type Contract struct {
	Version uint32

	// OperationScope is the first part of each record's key, as in "shop/payments". The second one is [Message].Key. A
	// scope has at most 255 bytes.
	OperationScope string
	// Fingerprints return the fields of a message that say what it asks for, by version. New messages get the highest version.
	// Keep a version until no message in flight has it. If the function of the highest version
	// returns an error, the message is malformed. Nil takes the whole payload, as version 1.
	// There can be 16 versions at a time.
	Fingerprints map[uint32]func(m Message) ([]string, error)
	// SchemaVersions are those that the handler understands. Nil is all.
	SchemaVersions []uint32

	RequiredEffect string      // what must have happened, in words: "the customer is charged once"
	Effect         EffectShape // how it comes about
	EvidenceSource string      // the system that decides whether it has happened, in words: "charges of the provider"

	Lease LeasePolicy

	// CommitLocally writes into your database that there is evidence, and returns a reference to that. It can be called
	// again for the same record. Nil is right if the handler does that itself, or if the ledger is enough.
	CommitLocally func(ctx context.Context, r Record) (reference string, err error)

	// HandoffIsComplete says that a message has done its work when its effect is committed to an outbox. Only then
	// AcknowledgeOnHandoff can be set: the gate doesn't wait until the effect is published.
	HandoffIsComplete    bool
	AcknowledgeOnHandoff bool

	// Confirms says that the broker confirms acknowledgments. It must be what the [Source] says.
	Confirms bool

	Retry RetryPolicy

	// DeadLetter keeps a message that nobody may try again, and returns the id under which it is found. It can be called again for
	// the same message. If it is nil or returns no id, the message's [Keeper] keeps the body.
	DeadLetter func(ctx context.Context, m Message, reason string) (id string, err error)

	// Lookup asks the system that decides what has become of an effect. It has ten seconds. Nil if it can't be asked.
	//
	// A call that an earlier version has made under [ExternalWithoutLookup] had no key. Lookup then gets a ProviderKey
	// that no call has had, and only its evidence counts. After Absent, the call stays in doubt for an operator.
	Lookup func(ctx context.Context, r Record) (Finding, error)
	// Reviewer is who decides if the look-up can't, as in "payments team".
	Reviewer string

	Retention Retention

	// Redact removes what must not be in the ledger or in logs from the text of an error. Nil keeps the library's
	// own texts and those that are marked as [Safe], and of other errors only the type.
	Redact func(text string) string

	// These two are for reproducible effects only. OutputVersion returns a number that grows with the input, so that the handler
	// can keep an older output from replacing a newer one. Inputs that are older than MaxInputAge are given up.
	OutputVersion func(m Message) (uint64, error)
	MaxInputAge   time.Duration
}

// A LeasePolicy says how long a worker keeps a message.
type LeasePolicy struct {
	Length time.Duration // 0 is DefaultLease
	Extend bool          // while the handler calls [Attempt.Progress]
	Cap    time.Duration // the longest time for one delivery, with all extensions
}

// A RetryPolicy says when a message is handled again. After an outage of the database, that is usually within
// ten seconds: see [LimitedSource]. A job of [Jobs] keeps its usual delay.
type RetryPolicy struct {
	AttemptLimit int           // how many attempts a message has before it is given up
	First        time.Duration // the delay after the first failure; 0 is FirstRetry
	Longest      time.Duration // the delay doubles with each failure, up to this; 0 is LongestRetry
	// RepeatLost repeats a call with the same idempotency key if its worker has died, or if its answer was lost. The Lookup
	// comes before each repetition. If it fails, that attempt is used up without a call, and a later one looks again. After
	// Retention.ProviderWindow or the AttemptLimit, the call is in doubt, and is never repeated unless somebody finds it absent.
	// A refused repetition says nothing about the lost call. So a card that is declined after a lost answer is
	// presented again under the same key, until the attempts end.
	RepeatLost bool
}

// Retention says how long things are remembered.
//
// A gate keeps the record of a message without a PublishedAt for ever, and logs one warning about that. If a record
// was pruned and its message comes again without a PublishedAt, the message is handled again.
type Retention struct {
	Redelivery time.Duration // how long after its publication a message can still come, with all retries
	Evidence   time.Duration // how long its record is kept; 0 is for ever
	// ProviderWindow is how long the other system recognises an idempotency key. If that is shorter than Redelivery,
	// you must set AcceptGap: a lost call is not repeated after that time, so its outcome can stay unknown.
	ProviderWindow time.Duration
	AcceptGap      bool
}

// A Finding is the answer of a look-up. The zero value says that it is still not known.
type Finding struct {
	Evidence string // the effect has happened: the id of the evidence
	Absent   bool   // the effect has not happened, and the call that was made can't cause it any more
	Reason   string // why not
}

// Validate returns everything that is wrong with the contract, or nil. Each error is a [*countersign.MalformedError] with
// the field's name.
func (c Contract) Validate() error {
	var wrong []error
	addErrorIf := func(invalid bool, field, reason string) {
		if invalid {
			wrong = append(wrong, &countersign.MalformedError{Field: "contract's " + field, Reason: reason})
		}
	}
	external := c.Effect.isExternal()
	reproducible, retention := c.Effect == Reproducible, c.Retention
	addErrorIf(c.Version == 0, "Version", "is 0: begin with 1")
	addErrorIf(valid.IdentityWithin("", c.OperationScope, maxScopeBytes) != nil || strings.Contains(c.OperationScope, ":"), "OperationScope", fmt.Sprintf("must be a text of 1 to %d bytes without a colon", maxScopeBytes))
	addErrorIf(c.RequiredEffect == "", "RequiredEffect", "is missing: what must have happened?")
	addErrorIf(c.Effect.check() != nil, "Effect", "is none of the shapes")
	addErrorIf(c.EvidenceSource == "", "EvidenceSource", "is missing: which system decides whether the effect has happened?")
	addErrorIf(len(c.Fingerprints) > maxFingerprints, "Fingerprints", fmt.Sprintf("are more than %d", maxFingerprints))
	for version, f := range c.Fingerprints {
		addErrorIf(f == nil, "Fingerprints", fmt.Sprintf("have no function for version %d", version))
	}
	addErrorIf(c.Lease.Length < 0 || c.Lease.Cap < 0, "Lease", "is negative")
	addErrorIf(c.Lease.Extend && c.Lease.Cap <= 0, "Lease", "is extended without a Cap")
	addErrorIf(c.Lease.Extend && c.Lease.Cap > 0 && c.Lease.Cap < c.lease(), "Lease", "has a Cap that is shorter than its Length")
	addErrorIf(c.AcknowledgeOnHandoff && !c.HandoffIsComplete, "AcknowledgeOnHandoff", "needs HandoffIsComplete: else the message is acknowledged before its work is done")
	addErrorIf(c.AcknowledgeOnHandoff && c.Effect != LocalWithOutbox, "AcknowledgeOnHandoff", "is only for the effect "+string(LocalWithOutbox))
	addErrorIf(c.Effect == LocalWithOutbox && !c.AcknowledgeOnHandoff && c.Lookup == nil, "Lookup", "is missing: how does the gate learn that the effect was published?")
	addErrorIf(c.Retry.AttemptLimit < 1, "Retry", "has no AttemptLimit")
	addErrorIf(c.Retry.First < 0 || c.Retry.Longest < 0, "Retry", "has a negative delay")
	addErrorIf(c.Retry.RepeatLost && c.Effect == ExternalWithoutLookup, "Retry", "repeats lost calls of an effect that can't be looked up")
	addErrorIf(c.Retry.RepeatLost && external && retention.ProviderWindow <= 0, "Retry", "repeats lost calls, and Retention has no ProviderWindow")
	addErrorIf(c.Effect == ExternalWithKey && c.Lookup == nil && !c.Retry.RepeatLost, "Lookup", "is missing, and lost calls are not repeated either")
	addErrorIf(c.Effect == ExternalWithoutLookup && c.Lookup != nil, "Effect", "can't be looked up, and there is a Lookup")
	addErrorIf(c.Effect == ExternalWithoutLookup && c.Reviewer == "", "Reviewer", "is missing: who decides after a lost response?")
	addErrorIf(retention.Redelivery <= 0, "Retention", "has no Redelivery: how long can a message still come?")
	addErrorIf(retention.Evidence < 0 || retention.ProviderWindow < 0, "Retention", "has a negative time")
	addErrorIf(retention.Evidence > 0 && retention.Evidence < retention.Redelivery, "Retention", "keeps the evidence for a shorter time than messages can still come")
	addErrorIf(retention.ProviderWindow > 0 && retention.ProviderWindow < retention.Redelivery && !retention.AcceptGap, "Retention", "has a ProviderWindow that is shorter than Redelivery, and doesn't say AcceptGap")
	addErrorIf(reproducible && c.OutputVersion == nil, "OutputVersion", "is missing: an older output could replace a newer one")
	addErrorIf(reproducible && c.MaxInputAge <= 0, "MaxInputAge", "is missing")
	addErrorIf(!reproducible && (c.OutputVersion != nil || c.MaxInputAge != 0), "OutputVersion", "and MaxInputAge are only for reproducible effects")
	wrong = append(wrong, // negative ones are reported above
		valid.RetentionPeriod("contract's Retention.Redelivery", max(retention.Redelivery, 0)),
		valid.RetentionPeriod("contract's Retention.Evidence", max(retention.Evidence, 0)),
		valid.RetentionPeriod("contract's Retention.ProviderWindow", max(retention.ProviderWindow, 0)),
		valid.RetentionPeriod("contract's MaxInputAge", max(c.MaxInputAge, 0)),
	)
	return errors.Join(wrong...)
}

func (c Contract) lease() time.Duration {
	if c.Lease.Length == 0 {
		return DefaultLease
	}
	return c.Lease.Length
}

// terms returns what the ledger must know.
func (c Contract) terms() Terms {
	t := Terms{Version: c.Version, Effect: c.Effect, HandoffIsComplete: c.AcknowledgeOnHandoff, AttemptLimit: c.Retry.AttemptLimit, Lease: c.lease(), KeepFor: c.Retention.Evidence}
	if c.Retry.RepeatLost {
		t.ProviderWindow = c.Retention.ProviderWindow
	}
	return t
}

// key returns the key of a message's record. The scope has no colon, so no other scope has that key.
func (c Contract) key(m Message) string { return c.OperationScope + ":" + keys.Identity(m.Key) }

// fingerprints returns the fingerprints of a message, the current one first, or why it is malformed.
func (c Contract) fingerprints(m Message) ([]Fingerprint, string) {
	if c.SchemaVersions != nil && !slices.Contains(c.SchemaVersions, m.SchemaVersion) {
		return nil, fmt.Sprintf("schema version %d is not supported", m.SchemaVersion)
	}
	if m.Key == "" {
		return nil, reasonNoKey
	}
	if err := countersign.CheckIdentity("key", m.Key); err != nil {
		return nil, err.Error()
	}
	if c.Fingerprints == nil {
		return []Fingerprint{FingerprintOf(1, string(m.Payload))}, ""
	}
	var all []Fingerprint
	versions := slices.Sorted(maps.Keys(c.Fingerprints))
	for _, version := range slices.Backward(versions) {
		fields, err := c.Fingerprints[version](m)
		switch {
		case err == nil:
			all = append(all, FingerprintOf(version, fields...))
		case all == nil: // of older versions, a new message needs none
			return nil, "the fingerprint can't be made: " + c.redact(err)
		default:
			all = append(all, Fingerprint{Version: version}) // equals none
		}
	}
	return all, ""
}

// redactText is like redact for a text that has no type.
func (c Contract) redactText(text string) string {
	if c.Redact == nil {
		return ""
	}
	return repeat.ErrorText(c.Redact(errtext.WithoutRequestURLs(text)), MaxReasonBytes)
}

// pause returns how long to wait after an attempt.
func (c Contract) pause(failures int) time.Duration {
	first, longest := c.Retry.First, c.Retry.Longest
	if first == 0 {
		first = FirstRetry
	}
	if longest == 0 {
		longest = LongestRetry
	}
	return repeat.Delay(max(failures, 1), first, longest)
}
