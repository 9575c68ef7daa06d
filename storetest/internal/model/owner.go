package model

import (
	"cmp"
	"slices"
	"strings"

	"github.com/countersign/countersign/durable"
	ownerrules "github.com/countersign/countersign/durable/rules"
	"github.com/countersign/countersign/storetest/internal/sample"
)

// askOwner answers requests about owners by the rules of package durable/rules.
func (m *Model) askOwner(req any) Answer {
	switch r := req.(type) {
	case durable.CreateOwner:
		plan, err := ownerrules.DecideCreate(m.Slice(r.Owner), r)
		return m.writeOwner(r.Owner, plan, err, plan.Head)
	case durable.AdvanceFence:
		plan, err := ownerrules.DecideFence(m.Slice(r.Owner), r)
		return m.writeOwner(r.Owner, plan, err, plan.Head)
	case durable.Commit:
		plan, err := ownerrules.DecideCommit(m.Slice(r.Owner), r)
		return m.writeOwner(r.Owner, plan, err, durable.Committed{Through: plan.Through, Duplicate: plan.Duplicate})
	case durable.RecordReceipt:
		plan, err := ownerrules.DecideReceipt(m.Slice(r.Owner), r)
		return m.writeOwner(r.Owner, plan, err, durable.ReceiptRecorded{RecordedAt: plan.Through, Fence: plan.Fence, Duplicate: plan.Duplicate})
	case durable.LoadOwner:
		return m.readOwner(r.Owner, func(img durable.Image) any {
			if r.Parts == nil {
				return img
			}
			return partOf(img, *r.Parts)
		})
	case durable.ReadHistory:
		return m.readOwner(r.Owner, func(img durable.Image) any { return historyPage(img, r.After, r.Limit) })
	}
	r := req.(durable.ReadPending)
	return m.readOwner(r.Owner, func(img durable.Image) any { return pendingPage(img, r) })
}

func (m *Model) readOwner(owner string, read func(durable.Image) any) Answer {
	img := m.Owners[owner]
	if img == nil {
		return Answer{Err: &durable.UnknownOwnerError{Owner: owner}}
	}
	return Answer{Value: read(*img)}
}

// writeOwner writes a plan and returns the answer.
func (m *Model) writeOwner(owner string, p ownerrules.Plan, err error, value any) Answer {
	if err != nil {
		return Answer{Err: err}
	}
	if !p.Writes {
		return Answer{Value: value}
	}
	after := durable.Image{}
	if before := m.Owners[owner]; before != nil {
		after = *before
	}
	after.Head = p.Head
	after.History = slices.Concat(after.History, p.Events)
	if p.Snapshot != nil {
		after.Snapshot = p.Snapshot
	}
	if p.Republished != nil {
		after.Inbox = slices.Clone(after.Inbox)
		at := slices.IndexFunc(after.Inbox, func(r durable.InboxRecord) bool { return r.ID == p.Republished.ID })
		after.Inbox[at] = *p.Republished
	}
	if p.Inbox != nil {
		after.Inbox = slices.Concat(after.Inbox, []durable.InboxRecord{*p.Inbox})
	}
	after.Outbox = slices.Concat(after.Outbox, p.Effects)
	after.Receipts = slices.Concat(after.Receipts, p.Receipts)
	m.Owners[owner] = Sorted(after)
	return Answer{Value: value}
}

// Sorted sorts the records of an image and computes its pending effects.
func Sorted(img durable.Image) *durable.Image {
	slices.SortFunc(img.Inbox, func(a, b durable.InboxRecord) int { return strings.Compare(a.ID, b.ID) })
	slices.SortFunc(img.Outbox, func(a, b durable.Effect) int { return strings.Compare(a.ID, b.ID) })
	slices.SortFunc(img.Receipts, func(a, b durable.Receipt) int { return strings.Compare(a.ID, b.ID) })
	img.Pending = durable.PendingOf(img.Outbox, img.Receipts)
	return &img
}

// Slice returns everything that the rules may ask about an owner.
func (m *Model) Slice(owner string) ownerrules.Slice {
	img := m.Owners[owner]
	if img == nil {
		return ownerrules.Slice{}
	}
	s := ownerrules.Slice{
		Now: m.Now(), Head: &img.Head, Inbox: map[string]durable.InboxRecord{}, Effects: map[string]durable.Effect{},
		Receipts: map[string]durable.Receipt{}, ReceiptOf: map[string]string{},
	}
	for _, r := range img.Inbox {
		s.Inbox[r.ID] = r
	}
	for _, e := range img.Outbox {
		s.Effects[e.ID] = e
	}
	for _, r := range img.Receipts {
		s.Receipts[r.ID] = r
		s.ReceiptOf[r.EffectID] = r.ID
	}
	return s
}

// partOf returns the partial image that LoadOwner must return.
func partOf(img durable.Image, p durable.Parts) durable.Image {
	part := durable.Image{Head: img.Head, Partial: true}
	for _, r := range img.Inbox {
		if slices.Contains(p.Inbox, r.ID) {
			part.Inbox = append(part.Inbox, r)
		}
	}
	for _, r := range img.Receipts {
		if slices.Contains(p.Receipts, r.ID) {
			part.Receipts = append(part.Receipts, r)
		}
	}
	if p.State {
		part.History = historyPage(img, p.StateAfter, p.HistoryLimit)
		if img.Snapshot != nil && img.Snapshot.Position > p.StateAfter {
			part.Snapshot = img.Snapshot
		}
	}
	if p.Pending {
		part.Pending = pendingPage(img, durable.ReadPending{Limit: p.PendingLimit})
	}
	return part
}

func historyPage(img durable.Image, after uint64, limit int) []durable.Record {
	return pageOf(img.History, limit, func(r durable.Record) bool { return r.Position > after })
}

func pendingPage(img durable.Image, req durable.ReadPending) []durable.Effect {
	cursor := durable.Effect{AcceptedAt: req.AfterAccepted, ID: req.AfterID}
	return pageOf(img.Pending, req.Limit, func(e durable.Effect) bool { return durable.ComparePending(e, cursor) > 0 })
}

// pageOf returns the page of an ordered list that begins with the first element for which behind is
// true.
func pageOf[V any](all []V, limit int, behind func(V) bool) []V {
	first := slices.IndexFunc(all, behind)
	if first < 0 {
		return nil
	}
	return all[first:][:min(cmp.Or(limit, durable.DefaultPageLimit), len(all)-first)]
}

// Commit returns a commit that the owner accepts now. It has records of all kinds; the effect
// "pending of" the inbox id stays pending.
func (m *Model) Commit(owner, inbox string) durable.Commit {
	img := m.Owners[owner]
	return durable.Commit{
		Owner: owner, ExpectedPosition: img.Position, Fence: img.Fence,
		Inbox: durable.Inbox{ID: inbox, Fingerprint: []byte("sum of " + inbox)}, State: sample.StateOf(img.Mode, "a of "+inbox, "b of "+inbox),
		Effects: sample.Intents("effect of "+inbox, "pending of "+inbox), Receipts: []durable.TerminalReceipt{sample.Applied("receipt of "+inbox, "effect of "+inbox)},
	}
}
