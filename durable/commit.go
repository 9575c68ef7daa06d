package durable

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/valid"
)

// An Inbox identifies a delivery. The fingerprint identifies its content: the same id
// with another fingerprint is refused.
type Inbox struct {
	ID          string
	Fingerprint []byte // may be empty. [FingerprintPayload] makes one; any other is opaque, and compared exactly

	// PublishedAt is when the message was published, as the broker says: the same in each delivery. Set it if old inbox
	// records are to be deleted: see package [github.com/countersign/countersign/retention].
	PublishedAt time.Time

	// PublishedNow replaces PublishedAt for messages that have no such time, like HTTP requests. A [Host] then gives the message the
	// time of its first commit. So old inbox records can be deleted, and a delivery that comes after that is handled like a new message.
	// Repetitions don't prolong the life of the record. In a [Commit] of your own it is malformed.
	PublishedNow bool `json:",omitzero"`
}

// A StateChange is either one or more events to append, or a snapshot that replaces the
// previous one. Build it with [Append] or [Replace].
type StateChange struct {
	AppendEvents    []Payload
	ReplaceSnapshot *Payload
}

// Append returns the state change for an [EventHistory] owner.
func Append(events ...Payload) StateChange { return StateChange{AppendEvents: events} }

// Replace returns the state change for a [Snapshot] owner.
func Replace(snapshot Payload) StateChange { return StateChange{ReplaceSnapshot: &snapshot} }

// An Intent requests an external effect. The commit puts it in the outbox, and it is
// published from there.
type Intent struct {
	ID      string // unique among all effects of the owner; never reuse it for another effect
	Payload Payload

	Kind      string    // optional: publishers choose by it where the effect goes
	NotBefore time.Time // optional: publishers wait until then; truncated to microseconds
}

// An Outcome is how an external effect ended.
type Outcome string

const (
	Applied  Outcome = "applied"
	Rejected Outcome = "rejected"
)

// A TerminalReceipt records how an external effect ended. The one who records it may
// have to repeat the request, so the content must be the same on every retry. Don't put
// a time or an attempt number in it.
type TerminalReceipt struct {
	ID       string // the simplest choice is EffectID: receipt ids and effect ids never collide
	EffectID string
	Outcome  Outcome
	Payload  Payload // both versions are required; the bytes may be empty
}

// A Commit is everything that one transaction writes for an owner. The library doesn't
// change it, and keeps no reference to its slices after the call.
type Commit struct {
	Owner            string
	ExpectedPosition uint64 // the owner's position before the commit
	Fence            uint64 // the owner's current fence
	Inbox            Inbox
	State            StateChange
	Effects          []Intent
	Receipts         []TerminalReceipt
	Latest           []Latest // at most [MaxLatest]

	// Create creates the owner if it doesn't exist, with this fence, and in the mode that fits
	// State.
	Create bool

	// Tenant is optional, and names the namespace that the effects belong to for operators. Without it, they belong to the tenant of
	// the job or observer that commits, if any. It is no part of the commit's identity.
	Tenant string `json:",omitzero"`

	// Label is optional, and says whose the owner is. A [Host] sets it in each commit of a [Machine] with DataSubject or
	// PerTenant. It is no part of the commit's identity, and a store that is not built on package engine can ignore it.
	Label *OwnerLabel `json:",omitzero"`
}

// An OwnerLabel says with whom an owner is erased. The effects of its commit carry the owner's data subject, if it has
// one, in place of that of the context. A commit with a Tenant is refused for another tenant's owner, with an
// [*OtherTenantError].
type OwnerLabel struct {
	DataSubject string                // replaces that of the owner; "" changes nothing
	Tenant      countersign.Namespace // counts if the owner has none yet; the zero value changes nothing
}

// Check returns the first error in the commit's form and size: a
// [*countersign.MalformedError] or a [*countersign.LimitError]. It needs no stored
// data. Stores call it before they read anything.
func (c Commit) Check() error {
	if err := CheckOwner(c.Owner); err != nil {
		return err
	}
	if err := valid.Integer("expected position", c.ExpectedPosition); err != nil {
		return err
	}
	if err := valid.Integer("fence", c.Fence); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("inbox id", c.Inbox.ID); err != nil {
		return err
	}
	if err := checkFingerprint(c.Inbox.Fingerprint); err != nil {
		return err
	}
	if err := valid.Time("time of publication", c.Inbox.PublishedAt); err != nil {
		return err
	}
	if c.Inbox.PublishedNow {
		return &countersign.MalformedError{Field: "inbox", Reason: "has PublishedNow, which only a Host takes: set PublishedAt"}
	}
	if err := valid.Text("tenant", c.Tenant, countersign.MaxIdentityBytes); err != nil {
		return err
	}
	if c.Label != nil {
		if err := checkTenant(c.Label.Tenant); err != nil {
			return err
		}
	}
	if err := checkItems(len(c.State.AppendEvents) + len(c.Effects) + len(c.Receipts)); err != nil {
		return err
	}
	if err := c.State.check(); err != nil {
		return err
	}
	for i, e := range c.Effects {
		if err := e.check(); err != nil {
			return fmt.Errorf("effect %d: %w", i, err)
		}
	}
	for i, r := range c.Receipts {
		if err := r.check(); err != nil {
			return fmt.Errorf("receipt %d: %w", i, err)
		}
	}
	if err := checkLatest(c.Latest); err != nil {
		return err
	}
	return checkSize(c.Size())
}

func checkItems(items int) error {
	if items > MaxCommitItems {
		return &countersign.LimitError{Field: "commit", Unit: "items", Limit: MaxCommitItems, Actual: int64(items)}
	}
	return nil
}

func checkSize(size int) error {
	if size > MaxCommitBytes {
		return &countersign.LimitError{Field: "commit", Unit: "bytes", Limit: MaxCommitBytes, Actual: int64(size)}
	}
	return nil
}

// Size returns the number of bytes that count against [MaxCommitBytes]: all payloads,
// all identities and the fingerprint.
func (c Commit) Size() int {
	size := len(c.Owner) + len(c.Inbox.ID) + len(c.Inbox.Fingerprint)
	for _, e := range c.State.AppendEvents {
		size += len(e.Bytes)
	}
	if c.State.ReplaceSnapshot != nil {
		size += len(c.State.ReplaceSnapshot.Bytes)
	}
	for _, e := range c.Effects {
		size += len(e.ID) + len(e.Kind) + len(e.Payload.Bytes)
	}
	for _, r := range c.Receipts {
		size += len(r.ID) + len(r.EffectID) + len(r.Payload.Bytes)
	}
	for _, l := range c.Latest {
		size += len(l.Name) + len(l.Payload.Bytes)
	}
	return size
}

func (s StateChange) check() error {
	if s.ReplaceSnapshot != nil {
		if len(s.AppendEvents) > 0 {
			return &countersign.MalformedError{Field: "state change", Reason: "has both events and a snapshot"}
		}
		return s.ReplaceSnapshot.Check("snapshot")
	}
	if len(s.AppendEvents) == 0 {
		return &countersign.MalformedError{Field: "state change", Reason: "has neither events nor a snapshot"}
	}
	for i, e := range s.AppendEvents {
		if err := e.Check("payload"); err != nil {
			return fmt.Errorf("event %d: %w", i, err)
		}
	}
	return nil
}

func (e Intent) check() error {
	if err := countersign.CheckIdentity("effect id", e.ID); err != nil {
		return err
	}
	if e.Kind != "" {
		if err := countersign.CheckIdentity("effect kind", e.Kind); err != nil {
			return err
		}
	}
	if err := valid.Time("not before", e.NotBefore); err != nil {
		return err
	}
	return e.Payload.Check("payload")
}

func (r TerminalReceipt) check() error {
	if err := countersign.CheckIdentity("receipt id", r.ID); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("effect id", r.EffectID); err != nil {
		return err
	}
	if r.Outcome != Applied && r.Outcome != Rejected {
		return &countersign.MalformedError{Field: "outcome", Reason: "is neither applied nor rejected"}
	}
	return r.Payload.Check("payload")
}

// Clone returns a copy that shares no memory with c. A store needs one if it may
// still read the commit after its call has returned.
func (c Commit) Clone() Commit {
	if c.Label != nil {
		c.Label = new(*c.Label)
	}
	c.Inbox.Fingerprint = append([]byte{}, c.Inbox.Fingerprint...)
	events := c.State.AppendEvents
	c.State.AppendEvents = make([]Payload, len(events))
	for i, e := range events {
		c.State.AppendEvents[i] = e.Clone()
	}
	if c.State.ReplaceSnapshot != nil {
		snapshot := c.State.ReplaceSnapshot.Clone()
		c.State.ReplaceSnapshot = &snapshot
	}
	effects := c.Effects
	c.Effects = make([]Intent, len(effects))
	for i, e := range effects {
		e.Payload = e.Payload.Clone()
		c.Effects[i] = e
	}
	receipts := c.Receipts
	c.Receipts = make([]TerminalReceipt, len(receipts))
	for i, r := range receipts {
		r.Payload = r.Payload.Clone()
		c.Receipts[i] = r
	}
	c.Latest = slices.Clone(c.Latest)
	for i := range c.Latest {
		c.Latest[i].Payload = c.Latest[i].Payload.Clone()
	}
	return c
}

// FingerprintPayload returns a value for [Inbox].Fingerprint that binds a message's bytes, its schema version and its codec version.
// A message under the same id that differs in any of the three is an [*IdentityConflictError]. Without a fingerprint, that message
// counts as a duplicate, and is acknowledged unhandled.
//
// Pass what is the same in each delivery: the whole body as it has arrived, and the versions that its sender has given it. Don't pass
// those that your program writes today. If the sender gives no versions, use 1. A commit with a version outside 1 to [MaxVersion] is
// malformed.
//
// The result also matches the [Fingerprint] of the same bytes, whichever of the two was committed first. So you can switch between
// them, and run both side by side, without conflicts for messages that are delivered again.
func FingerprintPayload(message Payload) []byte {
	return digest.Inbox{Body: Fingerprint(message.Bytes), HasVersions: true, Schema: message.SchemaVersion, Codec: message.CodecVersion}.Bytes()
}

// Fingerprint returns a value for [Inbox].Fingerprint: the SHA-256 of a message's body, in every release. It binds no versions, so
// prefer [FingerprintPayload].
//
// Pass bytes that are the same in each delivery, and that contain the whole command: usually the body as it has arrived.
func Fingerprint(body []byte) []byte {
	sum := sha256.Sum256(body)
	return sum[:]
}

// checkFingerprint refuses the result of [FingerprintPayload] for versions that no payload can have.
func checkFingerprint(fingerprint []byte) error {
	f := digest.ParseInbox(fingerprint)
	if !f.HasVersions {
		return nil
	}
	return Payload{SchemaVersion: f.Schema, CodecVersion: f.Codec}.Check("fingerprint's payload")
}

// Latest is a value that a commit replaces, such as the current stock of an item. It is published later, and only if no
// newer one was committed under the same name until then. So use it for what receivers need to know as it is now, and
// an [Intent] for what must reach them each time.
type Latest struct {
	Name    string // unique within the owner
	Payload Payload
}

// A LatestValue is a stored [Latest], with the owner's position after the commit that wrote it. Intermediate values are
// gone. So it is evidence of the latest state only, and its type can't take the place of a [Record] of a complete
// history.
type LatestValue struct {
	Owner    string
	Name     string
	Position uint64
	Payload  Payload
}

// Completeness returns [LatestStateOnly].
func (LatestValue) Completeness() Completeness { return LatestStateOnly }

// A Completeness says what data or a fingerprint of it can prove.
type Completeness string

const (
	CompleteHistory Completeness = "complete_history"  // every record from position 1 to the frontier
	SnapshotState   Completeness = "snapshot_state"    // the state at the frontier, but not the history that led to it
	LatestStateOnly Completeness = "latest_state_only" // the latest state; earlier states may be missing
)

func checkLatest(all []Latest) error {
	if n := len(all); n > MaxLatest {
		return &countersign.LimitError{Field: "latest values", Unit: "items", Limit: MaxLatest, Actual: int64(n)}
	}
	known := map[string]bool{}
	for i, l := range all {
		if err := countersign.CheckIdentity("name", l.Name); err != nil {
			return fmt.Errorf("latest value %d: %w", i, err)
		}
		if known[l.Name] {
			return &countersign.MalformedError{Field: "latest values", Reason: "have the same name twice"}
		}
		known[l.Name] = true
		if err := l.Payload.Check("payload"); err != nil {
			return fmt.Errorf("latest value %d: %w", i, err)
		}
	}
	return nil
}
