package rules

import (
	"time"

	"github.com/countersign/countersign/durable"
)

// A Slice is the part of an owner that requests depend on, as the store has read it
// in the transaction that will write. The records to read are listed by a [Touch], so
// the cost of a request does not grow with the owner.
//
// All maps are keyed by id and may be nil.
type Slice struct {
	Now       time.Time     // the store's time
	Head      *durable.Head // the owner's row; nil if the owner does not exist
	Closing   durable.Closing
	Inbox     map[string]durable.InboxRecord
	Effects   map[string]durable.Effect
	Receipts  map[string]durable.Receipt
	ReceiptOf map[string]string // from an effect's id to the id of its receipt
}

// A Plan is what a store writes for a request, and what it answers. If Writes is
// false, there is nothing to write. The payloads share memory with the request.
type Plan struct {
	Head    durable.Head // the owner's row after the request
	Writes  bool
	Creates bool // insert the owner's row; otherwise update it

	// Records to insert. Snapshot replaces the owner's last one.
	Events   []durable.Record
	Snapshot *durable.Record
	Inbox    *durable.InboxRecord
	Effects  []durable.Effect
	Receipts []durable.Receipt
	Latest   []durable.LatestValue // replace those with the same name

	// Republished replaces the inbox record of a duplicate that was published again. Only its PublishedAt has changed.
	Republished *durable.InboxRecord

	// For the answer.
	Duplicate bool   // the request was carried out before
	Through   uint64 // Committed.Through of a commit, ReceiptRecorded.RecordedAt of a receipt
	Fence     uint64 // ReceiptRecorded.Fence of a receipt
}

// Apply adds a plan to the slice. Later decisions see its records.
func (s *Slice) Apply(p Plan) {
	if !p.Writes {
		return
	}
	head := p.Head
	s.Head = &head
	if p.Inbox != nil {
		put(&s.Inbox, p.Inbox.ID, *p.Inbox)
	}
	if p.Republished != nil {
		put(&s.Inbox, p.Republished.ID, *p.Republished)
	}
	for _, e := range p.Effects {
		put(&s.Effects, e.ID, e)
	}
	for _, r := range p.Receipts {
		s.addReceipt(r)
	}
}

func (s *Slice) addReceipt(r durable.Receipt) {
	put(&s.Receipts, r.ID, r)
	put(&s.ReceiptOf, r.EffectID, r.ID)
}

// put sets a value in a map, which may be nil.
func put[V any](m *map[string]V, id string, v V) {
	if *m == nil {
		*m = make(map[string]V)
	}
	(*m)[id] = v
}

// A Touch lists the records of an owner that a request depends on. The store reads
// those that exist into a [Slice], together with the owner's row.
//
// [DecideCreate] and [DecideFence] need only the row: Touch{Owner: id}.
type Touch struct {
	Owner    string
	Inbox    []string // ids of inbox records
	Effects  []string // ids of effects; read the ids of their receipts too, for Slice.ReceiptOf
	Receipts []string // ids of receipts
}

// TouchCommit lists what [DecideCommit] needs. An id may be listed twice.
func TouchCommit(c durable.Commit) Touch {
	t := Touch{Owner: c.Owner, Inbox: []string{c.Inbox.ID}}
	if n := len(c.Effects) + len(c.Receipts); n > 0 {
		t.Effects = make([]string, 0, n)
	}
	for _, e := range c.Effects {
		t.Effects = append(t.Effects, e.ID)
	}
	for _, r := range c.Receipts {
		t.Effects = append(t.Effects, r.EffectID)
		t.Receipts = append(t.Receipts, r.ID)
	}
	return t
}

// TouchReceipt lists what [DecideReceipt] needs.
func TouchReceipt(r durable.RecordReceipt) Touch {
	return Touch{Owner: r.Owner, Effects: []string{r.Receipt.EffectID}, Receipts: []string{r.Receipt.ID}}
}
