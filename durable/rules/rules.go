package rules

import (
	"maps"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/digest"
)

// DecideCreate decides the request of [durable.Store].CreateOwner. An owner that
// exists with the same mode is a duplicate, and keeps its fence.
func DecideCreate(s Slice, r durable.CreateOwner) (Plan, error) {
	if err := r.Check(); err != nil {
		return Plan{}, err
	}
	if s.Head == nil {
		return Plan{Head: durable.Head{Owner: r.Owner, Mode: r.Mode, Fence: r.Fence}, Writes: true, Creates: true}, nil
	}
	if s.Head.Mode != r.Mode {
		return Plan{}, &durable.IdentityConflictError{Kind: durable.OwnerIdentity, Owner: r.Owner, ID: r.Owner}
	}
	return Plan{Head: *s.Head, Duplicate: true}, nil
}

// DecideFence decides the request of [durable.Store].AdvanceFence.
func DecideFence(s Slice, r durable.AdvanceFence) (Plan, error) {
	if err := r.Check(); err != nil {
		return Plan{}, err
	}
	if s.Head == nil {
		return Plan{}, &durable.UnknownOwnerError{Owner: r.Owner}
	}
	if s.Head.Closed {
		return Plan{}, &durable.ClosedError{Owner: r.Owner, Closing: s.Closing}
	}
	if r.Next {
		r.Fence = min(max(s.Head.Fence+1, uint64(max(s.Now.UnixMicro(), 0))), countersign.MaxInteger)
	}
	if r.Fence <= s.Head.Fence {
		return Plan{}, &durable.FenceDidNotAdvanceError{Owner: r.Owner, Fence: r.Fence, Current: s.Head.Fence}
	}
	head := *s.Head
	head.Fence = r.Fence
	return Plan{Head: head, Writes: true}, nil
}

// DecideCommit decides the request of [durable.Store].CommitOwner, which lists the
// checks in their order, with their errors. A completed inbox id is a duplicate.
func DecideCommit(s Slice, c durable.Commit) (Plan, error) {
	if err := c.Check(); err != nil {
		return Plan{}, err
	}
	creates := s.Head == nil && c.Create
	if creates {
		s.Head = &durable.Head{Owner: c.Owner, Mode: durable.EventHistory, Fence: c.Fence}
		if c.State.ReplaceSnapshot != nil {
			s.Head.Mode = durable.Snapshot
		}
	}
	if s.Head == nil {
		return Plan{}, &durable.UnknownOwnerError{Owner: c.Owner}
	}
	head := *s.Head
	// Check the inbox before position and fence: a redelivery is still a duplicate
	// after later commits and under a new fence.
	if first, ok := s.Inbox[c.Inbox.ID]; ok {
		if !digest.IsSameMessage(first.Fingerprint, c.Inbox.Fingerprint) {
			return Plan{}, &durable.IdentityConflictError{Kind: durable.InboxIdentity, Owner: c.Owner, ID: c.Inbox.ID}
		}
		return planDuplicate(head, first, c.Inbox), nil
	}
	if head.Closed {
		return Plan{}, &durable.ClosedError{Owner: c.Owner, Closing: s.Closing}
	}
	if err := countersign.CheckRetention(c.Owner, c.Inbox.ID, c.Inbox.PublishedAt, head.PrunedThrough); err != nil {
		return Plan{}, err
	}
	if c.Fence != head.Fence {
		return Plan{}, &durable.StaleFenceError{Owner: c.Owner, Fence: c.Fence, Current: head.Fence}
	}
	if c.ExpectedPosition != head.Position {
		return Plan{}, &durable.PositionConflictError{Owner: c.Owner, Expected: c.ExpectedPosition, Actual: head.Position}
	}
	effects, err := newEffects(s, c)
	if err != nil {
		return Plan{}, err
	}
	receipts, err := newReceipts(s, c, effects)
	if err != nil {
		return Plan{}, err
	}
	if (c.State.ReplaceSnapshot != nil) != (head.Mode == durable.Snapshot) {
		return Plan{}, &durable.StateModeMismatchError{Owner: c.Owner, Mode: head.Mode}
	}
	steps := uint64(1)
	if head.Mode == durable.EventHistory {
		steps = uint64(len(c.State.AppendEvents))
	}
	if head.Position > countersign.MaxInteger-steps {
		return Plan{}, &durable.PositionOverflowError{Owner: c.Owner, Position: head.Position}
	}

	// All checks have passed. Assign the positions.
	through := head.Position + steps
	p := Plan{
		Head:     head,
		Writes:   true,
		Creates:  creates,
		Through:  through,
		Inbox:    &durable.InboxRecord{ID: c.Inbox.ID, Fingerprint: c.Inbox.Fingerprint, CommittedThrough: through, PublishedAt: c.Inbox.PublishedAt.UTC().Truncate(time.Microsecond)},
		Effects:  effects,
		Receipts: receipts,
	}
	p.Head.Position = through
	if head.Mode == durable.Snapshot {
		p.Snapshot = &durable.Record{Position: through, Payload: *c.State.ReplaceSnapshot}
	} else {
		p.Events = make([]durable.Record, len(c.State.AppendEvents))
		for i, e := range c.State.AppendEvents {
			p.Events[i] = durable.Record{Position: head.Position + 1 + uint64(i), Payload: e}
		}
	}
	for i := range p.Effects {
		p.Effects[i].AcceptedAt = through
	}
	for _, l := range c.Latest {
		p.Latest = append(p.Latest, durable.LatestValue{Owner: c.Owner, Name: l.Name, Position: through, Payload: l.Payload})
	}
	for i := range p.Receipts {
		p.Receipts[i].RecordedAt = through
	}
	return p, nil
}

// planDuplicate answers a message that was handled before. Its record must outlive the latest publication: if it was pruned sooner, a
// redelivery of that publication would look new. A record without a time is never pruned, and gets none.
func planDuplicate(head durable.Head, record durable.InboxRecord, in durable.Inbox) Plan {
	p := Plan{Head: head, Through: record.CommittedThrough, Duplicate: true}
	published := in.PublishedAt.UTC().Truncate(time.Microsecond)
	if !record.PublishedAt.IsZero() && published.After(record.PublishedAt) {
		record.PublishedAt = published
		p.Writes = true
		p.Republished = &record
	}
	return p
}

// newEffects returns the commit's effects that are not in the outbox, without
// repetitions and without their position.
func newEffects(s Slice, c durable.Commit) ([]durable.Effect, error) {
	if len(c.Effects) == 0 {
		return nil, nil
	}
	effects := make([]durable.Effect, 0, len(c.Effects))
	added := make(map[string]durable.Effect, len(c.Effects))
	for _, e := range c.Effects {
		effect := durable.Effect{ID: e.ID, Payload: e.Payload, Kind: e.Kind, NotBefore: e.NotBefore.UTC().Truncate(time.Microsecond)}
		first, known := added[e.ID]
		if stored, ok := s.Effects[e.ID]; ok {
			first, known = stored, true
		}
		switch {
		case !known:
			added[e.ID] = effect
			effects = append(effects, effect)
		case !first.Payload.Equal(effect.Payload) || first.Kind != effect.Kind || !first.NotBefore.Equal(effect.NotBefore):
			return nil, &durable.IdentityConflictError{Kind: durable.EffectIdentity, Owner: c.Owner, ID: e.ID}
		}
	}
	return effects, nil
}

// newReceipts returns the commit's receipts that are not recorded, without
// repetitions and without their position. They may be for effects that the commit
// adds.
func newReceipts(s Slice, c durable.Commit, added []durable.Effect) ([]durable.Receipt, error) {
	if len(c.Receipts) == 0 {
		return nil, nil
	}
	// Each receipt is checked against those before it. Copy the maps: the slice is the caller's.
	after := Slice{Effects: maps.Clone(s.Effects), Receipts: maps.Clone(s.Receipts), ReceiptOf: maps.Clone(s.ReceiptOf)}
	for _, e := range added {
		put(&after.Effects, e.ID, e)
	}
	receipts := make([]durable.Receipt, 0, len(c.Receipts))
	for _, r := range c.Receipts {
		if recorded, err := after.isRecorded(c.Owner, r); err != nil {
			return nil, err
		} else if recorded {
			continue
		}
		if err := after.checkPending(c.Owner, r); err != nil {
			return nil, err
		}
		receipt := newReceipt(r, 0, c.Fence)
		after.addReceipt(receipt)
		receipts = append(receipts, receipt)
	}
	return receipts, nil
}

// DecideReceipt decides the request of [durable.Store].RecordReceipt, which lists the
// errors. A receipt that is already recorded is a duplicate, under any fence.
func DecideReceipt(s Slice, r durable.RecordReceipt) (Plan, error) {
	if err := r.Check(); err != nil {
		return Plan{}, err
	}
	if s.Head == nil {
		return Plan{}, &durable.UnknownOwnerError{Owner: r.Owner}
	}
	head := *s.Head
	if recorded, err := s.isRecorded(r.Owner, r.Receipt); err != nil {
		return Plan{}, err
	} else if recorded {
		first := s.Receipts[r.Receipt.ID]
		return Plan{Head: head, Through: first.RecordedAt, Fence: first.Fence, Duplicate: true}, nil
	}
	if r.Fence != head.Fence {
		return Plan{}, &durable.StaleFenceError{Owner: r.Owner, Fence: r.Fence, Current: head.Fence}
	}
	if err := s.checkPending(r.Owner, r.Receipt); err != nil {
		return Plan{}, err
	}
	return Plan{
		Head:     head,
		Writes:   true,
		Through:  head.Position,
		Fence:    head.Fence,
		Receipts: []durable.Receipt{newReceipt(r.Receipt, head.Position, head.Fence)},
	}, nil
}

func newReceipt(r durable.TerminalReceipt, position, fence uint64) durable.Receipt {
	return durable.Receipt{ID: r.ID, EffectID: r.EffectID, Outcome: r.Outcome, RecordedAt: position, Fence: fence, Payload: r.Payload}
}

// isRecorded reports whether the receipt is recorded. If its id is recorded with other
// content, it returns an error.
func (s Slice) isRecorded(owner string, r durable.TerminalReceipt) (bool, error) {
	first, ok := s.Receipts[r.ID]
	if !ok {
		return false, nil
	}
	if first.EffectID != r.EffectID || first.Outcome != r.Outcome || !first.Payload.Equal(r.Payload) {
		return false, &durable.IdentityConflictError{Kind: durable.ReceiptIdentity, Owner: owner, ID: r.ID}
	}
	return true, nil
}

// checkPending returns an error if the receipt's effect does not exist or has another
// receipt.
func (s Slice) checkPending(owner string, r durable.TerminalReceipt) error {
	if _, ok := s.Effects[r.EffectID]; !ok {
		return &durable.UnknownEffectError{Owner: owner, ReceiptID: r.ID, EffectID: r.EffectID}
	}
	if other, ok := s.ReceiptOf[r.EffectID]; ok {
		return &durable.EffectAlreadyReceiptedError{Owner: owner, EffectID: r.EffectID, ReceiptID: r.ID, RecordedAs: other}
	}
	return nil
}
