package selftest

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"unicode/utf16"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	ownerrules "github.com/countersign/countersign/durable/rules"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/model"
)

type (
	commit     = durable.Commit
	committed  = durable.Committed
	recording  = durable.RecordReceipt
	recorded   = durable.ReceiptRecorded
	ownerImage = durable.Image
)

// commits returns a fault that changes commits that the contract allows.
func commits(change func(b *broken, c *commit, img ownerImage)) fault {
	return sends(func(b *broken, c *commit) {
		if img := b.image(c.Owner); isValid(*c) && img.Owner != "" {
			change(b, c, img)
		}
	})
}

// afterCommit returns a fault that changes the stored image after commits that were not duplicates.
func afterCommit(change func(c commit, through uint64, img *ownerImage)) fault {
	return returns(func(b *broken, c commit, res *committed, err *error) {
		if *err == nil && !res.Duplicate {
			b.edit(c.Owner, func(img *ownerImage) { change(c, res.Through, img) })
		}
	})
}

// refusesFirst returns a fault that decides some commits before the rules do.
func refusesFirst(decide func(b *broken, c commit, img ownerImage) error) fault {
	return returns(func(b *broken, c commit, res *committed, err *error) {
		if img := b.image(c.Owner); isValid(c) && img.Owner != "" && (*err != nil || res.Duplicate) {
			if first := decide(b, c, img); first != nil {
				*res, *err = committed{}, first
			}
		}
	})
}

func stale(c commit, img ownerImage) error {
	if c.Fence == img.Fence {
		return nil
	}
	return &durable.StaleFenceError{Owner: c.Owner, Fence: c.Fence, Current: img.Fence}
}

func conflicting(c commit, img ownerImage) error {
	if c.ExpectedPosition == img.Position {
		return nil
	}
	return &durable.PositionConflictError{Owner: c.Owner, Expected: c.ExpectedPosition, Actual: img.Position}
}

// forgives returns a store that takes some payloads for the one that an effect has.
func forgives(alike func(stored, sent durable.Payload) bool) fault {
	return commits(func(_ *broken, c *commit, img ownerImage) {
		for i, sent := range c.Effects {
			for _, known := range img.Outbox {
				if known.ID == sent.ID && alike(known.Payload, sent.Payload) {
					c.Effects[i].Payload = known.Payload
				}
			}
		}
	})
}

// recordAnyway records a receipt although a rule refuses it.
func recordAnyway(b *broken, r recording, res *recorded, err *error) {
	b.edit(r.Owner, func(img *ownerImage) {
		img.Receipts = append(img.Receipts, durable.Receipt{
			ID: r.Receipt.ID, EffectID: r.Receipt.EffectID, Outcome: r.Receipt.Outcome, RecordedAt: img.Position, Fence: img.Fence, Payload: r.Receipt.Payload,
		})
		*res, *err = recorded{RecordedAt: img.Position, Fence: img.Fence}, nil
	})
}

// changesBytes returns a store that changes bytes in images.
func changesBytes(change func([]byte) []byte) fault {
	return shows(func(img *ownerImage) {
		for i := range img.Outbox {
			img.Outbox[i].Payload.Bytes = change(img.Outbox[i].Payload.Bytes)
		}
	})
}

// renames returns a store that changes the ids of effects.
func renames(change func(string) string) fault {
	return sends(func(_ *broken, c *commit) {
		for i := range c.Effects {
			c.Effects[i].ID = change(c.Effects[i].ID)
		}
		for i := range c.Receipts {
			c.Receipts[i].EffectID = change(c.Receipts[i].EffectID)
		}
	})
}

var ownerMutants = []mutant{
	{"a first commit does not create its owner", inOwners, sends(func(_ *broken, c *commit) { c.Create = false })},
	{"creates an owner with any commit", inOwners, sends(func(_ *broken, c *commit) { c.Create = true })},
	{"the next fence ignores the clock", inOwners, sends(func(b *broken, r *durable.AdvanceFence) {
		if img := b.image(r.Owner); r.Next && r.Fence == 0 && img.Owner != "" {
			r.Next, r.Fence = false, img.Fence+1
		}
	})},
	{"the next fence is the time alone", inOwners, sends(func(b *broken, r *durable.AdvanceFence) {
		if img := b.image(r.Owner); r.Next && r.Fence == 0 && img.Owner != "" {
			r.Next, r.Fence = false, uint64(b.clock.Now().UnixMicro())
		}
	})},
	// Owners and fences.
	{"says a position that is too high", inOwners, shows(func(h *durable.Head) { h.Position++ })},
	{"takes fence zero for none", inNumbers, sends(func(_ *broken, r *durable.CreateOwner) { r.Fence = max(r.Fence, 1) })},
	{"creates an owner anew", inOwners, returns(func(b *broken, r durable.CreateOwner, h *durable.Head, err *error) {
		if *err == nil && h.Position > 0 {
			b.edit(r.Owner, func(img *ownerImage) {
				*img = ownerImage{Head: durable.Head{Owner: img.Owner, Mode: img.Mode, Fence: img.Fence}}
			})
		}
	})},
	{"creating an owner again sets its fence", inOwners, returns(func(b *broken, r durable.CreateOwner, h *durable.Head, err *error) {
		if *err == nil && h.Fence != r.Fence {
			b.edit(r.Owner, func(img *ownerImage) { img.Fence = r.Fence; *h = img.Head })
		}
	})},
	{"creating an owner again takes any mode", inOwners, returns(func(b *broken, r durable.CreateOwner, h *durable.Head, err *error) {
		if img := b.image(r.Owner); img.Owner != "" && isValid(r) {
			*h, *err = img.Head, nil
		}
	})},
	{"takes an empty mode for a history", inMalformed, sends(func(_ *broken, r *durable.CreateOwner) {
		if r.Mode == "" {
			r.Mode = durable.EventHistory
		}
	})},
	{"has one table of effects for all owners", inNames, returns(func(b *broken, c commit, res *committed, err *error) {
		for _, e := range c.Effects {
			if first, known := b.data.get("effect " + e.ID).(durable.Payload); *err == nil && known && !first.Equal(e.Payload) {
				*res, *err = committed{}, &durable.IdentityConflictError{Kind: durable.EffectIdentity, Owner: c.Owner, ID: e.ID}
			} else if *err == nil {
				b.data.put("effect "+e.ID, deep.Clone(e.Payload))
			}
		}
	})},
	{"has one database", inContents, fault{medium: memory.NewMedium()}},
	{"ignores the fence", inOwners + " fixtures/inbox_outbox_deduplication", commits(func(_ *broken, c *commit, img ownerImage) { c.Fence = img.Fence })},
	{"accepts a greater fence", inOwners, commits(func(_ *broken, c *commit, img ownerImage) { c.Fence = min(c.Fence, img.Fence) })},
	{"the fence advances to itself", inOwners, returns(func(b *broken, r durable.AdvanceFence, h *durable.Head, err *error) {
		if e, ok := errors.AsType[*durable.FenceDidNotAdvanceError](*err); ok && r.Fence == e.Current {
			*h, *err = b.image(r.Owner).Head, nil
		}
	})},
	{"the fence goes back", inOwners, returns(func(b *broken, r durable.AdvanceFence, h *durable.Head, err *error) {
		if e, ok := errors.AsType[*durable.FenceDidNotAdvanceError](*err); ok && r.Fence < e.Current {
			b.edit(r.Owner, func(img *ownerImage) { img.Fence = r.Fence; *h, *err = img.Head, nil })
		}
	})},
	{"the fence advances by one at a time", inNumbers, sends(func(b *broken, r *durable.AdvanceFence) { r.Fence = min(r.Fence, b.image(r.Owner).Fence+1) })},
	{"a new fence creates its owner", inOwners, instead(func(ctx context.Context, b *broken, r durable.AdvanceFence, next func(durable.AdvanceFence) (any, error)) (any, error) {
		res, err := next(r)
		if model.Is[*durable.UnknownOwnerError](err) {
			return b.Backend.CreateOwner(ctx, durable.CreateOwner{Owner: r.Owner, Mode: durable.EventHistory, Fence: r.Fence})
		}
		return res, err
	})},
	{"a new fence moves the position", inOwners, returns(func(b *broken, r durable.AdvanceFence, _ *durable.Head, err *error) {
		if *err == nil {
			b.edit(r.Owner, func(img *ownerImage) { img.Position++ })
		}
	})},

	// What a commit is compared with, and in which order.
	{"ignores the expected position", inOwners, commits(func(_ *broken, c *commit, img ownerImage) { c.ExpectedPosition = img.Position })},
	{"accepts a position ahead", inOwners, commits(func(_ *broken, c *commit, img ownerImage) { c.ExpectedPosition = min(c.ExpectedPosition, img.Position) })},
	{"checks the position before the inbox", inOwners, refusesFirst(func(_ *broken, c commit, img ownerImage) error {
		if stale(c, img) != nil {
			return nil
		}
		return conflicting(c, img)
	})},
	{"checks the fence before the inbox", inOwners, refusesFirst(func(_ *broken, c commit, img ownerImage) error { return stale(c, img) })},
	{"checks the position before the fence", inOwners, refusesFirst(func(b *broken, c commit, img ownerImage) error {
		if b.knows(c.Owner, c.Inbox.ID) != nil {
			return nil
		}
		return conflicting(c, img)
	})},
	{"checks the mode first", inOwners, refusesFirst(func(b *broken, c commit, img ownerImage) error {
		if b.knows(c.Owner, c.Inbox.ID) != nil || (c.State.ReplaceSnapshot != nil) == (img.Mode == durable.Snapshot) {
			return nil
		}
		return &durable.StateModeMismatchError{Owner: c.Owner, Mode: img.Mode}
	})},
	{"checks receipts before effects", "fixtures/ordered_replay", refusesFirst(func(_ *broken, c commit, img ownerImage) error {
		m := model.New(nil)
		m.Owners[c.Owner] = &img
		c.Effects = nil
		if _, err := ownerrules.DecideCommit(m.Slice(c.Owner), c); model.Is[*durable.IdentityConflictError](err) {
			return err
		}
		return nil
	})},
	{"a refusal comes with a result", inOwners, returns(func(_ *broken, c commit, res *committed, err *error) {
		if *err != nil {
			res.Through = c.ExpectedPosition
		}
	})},
	{"an error has two kinds", inOwners, fails(func(e *durable.PositionConflictError) error { return fmt.Errorf("%w: %w", countersign.ErrRefused, e) })},
	{"an error has the wrong numbers", inOwners, fails(func(e *durable.PositionConflictError) error {
		return &durable.PositionConflictError{Owner: e.Owner, Expected: e.Actual, Actual: e.Expected}
	})},
	{"an error is the driver's", inOwners, fails(func(*durable.PositionConflictError) error { return errDriver })},

	// Duplicates.
	{"a duplicate gives the current position", inOwners + " fixtures/inbox_outbox_deduplication", returns(func(b *broken, c commit, res *committed, _ *error) {
		if res.Duplicate {
			res.Through = b.image(c.Owner).Position
		}
	})},
	{"a duplicate is not settled", inOwners, returns(func(_ *broken, _ commit, res *committed, _ *error) {
		if res.Duplicate {
			res.Settlement = &countersign.Settlement{}
		}
	})},
	{"a duplicate writes its state again", inOwners, returns(func(b *broken, c commit, res *committed, _ *error) {
		if res.Duplicate && c.State.ReplaceSnapshot != nil {
			b.edit(c.Owner, func(img *ownerImage) { img.Snapshot.Payload = *c.State.ReplaceSnapshot })
		}
	})},
	{"ignores the fingerprint", inOwners, sends(func(b *broken, c *commit) {
		if known := b.knows(c.Owner, c.Inbox.ID); known != nil {
			c.Inbox.Fingerprint = known.Fingerprint
		}
	})},
	{"an empty fingerprint matches all", inOwners, sends(func(b *broken, c *commit) {
		if known := b.knows(c.Owner, c.Inbox.ID); known != nil && len(known.Fingerprint) == 0 {
			c.Inbox.Fingerprint = nil
		}
	})},
	{"drops the versions of a fingerprint", inOwners + " fixtures/inbox_outbox_deduplication", sends(func(_ *broken, c *commit) {
		c.Inbox.Fingerprint = digest.ParseInbox(c.Inbox.Fingerprint).Body
	})},
	{"compares a fingerprint with versions byte by byte", "fixtures/inbox_outbox_deduplication", sends(func(b *broken, c *commit) {
		if known := b.knows(c.Owner, c.Inbox.ID); known != nil && !bytes.Equal(known.Fingerprint, c.Inbox.Fingerprint) {
			c.Inbox.Fingerprint = []byte("another")
		}
	})},
	{"keeps the fingerprint as text", inOwners + " " + inContents, sends(func(_ *broken, c *commit) { c.Inbox.Fingerprint = bytes.ToValidUTF8(c.Inbox.Fingerprint, []byte("?")) })},

	// What a commit writes.
	{"a refused commit leaves its inbox record", inOwners, returns(func(b *broken, c commit, _ *committed, err *error) {
		if model.Is[*durable.UnknownEffectError](*err) {
			b.edit(c.Owner, func(img *ownerImage) {
				img.Inbox = append(img.Inbox, durable.InboxRecord{ID: c.Inbox.ID, CommittedThrough: img.Position})
			})
		}
	})},
	{"a refused commit moves the position", inOwners, returns(func(b *broken, c commit, _ *committed, err *error) {
		if model.Is[*durable.StaleFenceError](*err) {
			b.edit(c.Owner, func(img *ownerImage) { img.Position++ })
		}
	})},
	{"drops the last event of a batch", inOwners, sends(func(_ *broken, c *commit) {
		if n := len(c.State.AppendEvents); n > 1 {
			c.State.AppendEvents = c.State.AppendEvents[:n-1]
		}
	})},
	{"writes a batch backwards", inOwners, sends(func(_ *broken, c *commit) {
		c.State.AppendEvents = slices.Clone(c.State.AppendEvents)
		slices.Reverse(c.State.AppendEvents)
	})},
	{"effects have the position of the first event", inOwners, afterCommit(func(c commit, through uint64, img *ownerImage) {
		for i, e := range img.Outbox {
			if n := len(c.State.AppendEvents); e.AcceptedAt == through && n > 1 {
				img.Outbox[i].AcceptedAt -= uint64(n) - 1
			}
		}
	})},
	{"a snapshot keeps its first position", inOwners + " fixtures/ordered_replay", shows(func(img *ownerImage) {
		if img.Snapshot != nil {
			img.Snapshot.Position = 1
		}
	})},
	{"swaps the versions of a payload", inOwners + " fixtures/projection_fingerprint", shows(func(all *[]durable.Record) {
		for i := range *all {
			p := &(*all)[i].Payload
			p.SchemaVersion, p.CodecVersion = p.CodecVersion, p.SchemaVersion
		}
	})},
	{"a commit creates its owner", inOwners, instead(func(ctx context.Context, b *broken, c commit, next func(commit) (any, error)) (any, error) {
		if isValid(c) && c.State.AppendEvents != nil && b.image(c.Owner).Owner == "" {
			_, _ = b.Backend.CreateOwner(ctx, durable.CreateOwner{Owner: c.Owner, Mode: durable.EventHistory, Fence: c.Fence})
		}
		return next(c)
	})},

	// Effects and receipts.
	{"a repeated effect has the new position", inOwners, afterCommit(func(c commit, through uint64, img *ownerImage) {
		for i, e := range img.Outbox {
			if slices.ContainsFunc(c.Effects, func(sent durable.Intent) bool { return sent.ID == e.ID }) {
				img.Outbox[i].AcceptedAt = through
			}
		}
	})},
	{"a repeated effect is pending again", inOwners, afterCommit(func(c commit, _ uint64, img *ownerImage) {
		if len(c.Receipts) == 0 {
			img.Receipts = slices.DeleteFunc(img.Receipts, func(r durable.Receipt) bool {
				return slices.ContainsFunc(c.Effects, func(e durable.Intent) bool { return e.ID == r.EffectID })
			})
		}
	})},
	{"of an effect twice in one commit, the last one counts", inOwners, commits(func(_ *broken, c *commit, _ ownerImage) {
		all := c.Effects
		c.Effects = nil
		for i, e := range all {
			if !slices.ContainsFunc(all[i+1:], func(after durable.Intent) bool { return after.ID == e.ID }) {
				c.Effects = append(c.Effects, e)
			}
		}
	})},
	{"compares effects without their versions", inOwners, forgives(func(stored, sent durable.Payload) bool { return bytes.Equal(stored.Bytes, sent.Bytes) })},
	{"compares effects by the sum of their versions", inOwners, forgives(func(stored, sent durable.Payload) bool {
		return bytes.Equal(stored.Bytes, sent.Bytes) && stored.SchemaVersion+stored.CodecVersion == sent.SchemaVersion+sent.CodecVersion
	})},
	{"compares effects by their versions alone", inOwners, forgives(func(stored, sent durable.Payload) bool { return stored.Version() == sent.Version() })},
	{"compares effects as JSON", inContents, forgives(func(stored, sent durable.Payload) bool {
		var a, b any
		return json.Unmarshal(stored.Bytes, &a) == nil && json.Unmarshal(sent.Bytes, &b) == nil && fmt.Sprint(a) == fmt.Sprint(b)
	})},
	{"orders pending effects by id", inOwners, shows(func(img *ownerImage) {
		slices.SortFunc(img.Pending, func(x, y durable.Effect) int { return strings.Compare(x.ID, y.ID) })
	})},
	{"orders records by UTF-16", inNames, shows(func(img *ownerImage) {
		slices.SortFunc(img.Outbox, func(x, y durable.Effect) int {
			return slices.Compare(utf16.Encode([]rune(x.ID)), utf16.Encode([]rune(y.ID)))
		})
	})},
	{"a receipt moves the position", inOwners, returns(func(b *broken, r recording, res *recorded, err *error) {
		if *err == nil && !res.Duplicate {
			b.edit(r.Owner, func(img *ownerImage) { img.Position++ })
		}
	})},
	{"a repeated receipt is recorded again", inOwners, returns(func(_ *broken, _ recording, res *recorded, _ *error) { res.Duplicate = false })},
	{"a receipt needs no fence", inOwners, sends(func(b *broken, r *recording) {
		if isValid(*r) {
			r.Fence = b.image(r.Owner).Fence
		}
	})},
	{"checks the fence before a known receipt", inOwners, returns(func(b *broken, r recording, res *recorded, err *error) {
		if img := b.image(r.Owner); res.Duplicate && img.Fence != r.Fence {
			*res, *err = recorded{}, &durable.StaleFenceError{Owner: r.Owner, Fence: r.Fence, Current: img.Fence}
		}
	})},
	{"a receipt needs no effect", inOwners, returns(func(b *broken, r recording, res *recorded, err *error) {
		if model.Is[*durable.UnknownEffectError](*err) {
			recordAnyway(b, r, res, err)
		}
	})},
	{"an effect takes a second receipt", inOwners, returns(func(b *broken, r recording, res *recorded, err *error) {
		if model.Is[*durable.EffectAlreadyReceiptedError](*err) {
			recordAnyway(b, r, res, err)
		}
	})},
	{"compares receipts by their payload alone", inOwners, sends(func(b *broken, r *recording) {
		for _, known := range b.image(r.Owner).Receipts {
			if known.ID == r.Receipt.ID && isValid(*r) {
				r.Receipt.EffectID, r.Receipt.Outcome = known.EffectID, known.Outcome
			}
		}
	})},
	{"of a receipt twice in one commit, the first one counts", inOwners, commits(func(_ *broken, c *commit, _ ownerImage) {
		all := c.Receipts
		c.Receipts = nil
		for i, r := range all {
			if !slices.ContainsFunc(all[:i], func(before durable.TerminalReceipt) bool { return before.ID == r.ID }) {
				c.Receipts = append(c.Receipts, r)
			}
		}
	})},
	{"folds an outcome", inMalformed, sends(func(_ *broken, r *recording) {
		if r.Receipt.Outcome == "" {
			r.Receipt.Outcome = durable.Applied
		}
	})},
	{"a rejected effect stays pending", inOwners, shows(func(img *ownerImage) {
		for _, r := range img.Receipts {
			if e := slices.IndexFunc(img.Outbox, func(e durable.Effect) bool { return e.ID == r.EffectID }); r.Outcome == durable.Rejected && e >= 0 {
				img.Pending = append(img.Pending, img.Outbox[e])
			}
		}
	})},

	// Pages and parts.
	{"a history page begins at its cursor", inOwners, sends(func(_ *broken, r *durable.ReadHistory) { r.After = max(r.After, 1) - 1 })},
	{"a page without a limit is whole", inLargest, sends(func(_ *broken, r *durable.ReadPending) {
		if r.Limit == 0 {
			r.Limit = durable.MaxPageLimit
		}
	})},
	{"refuses the greatest limit", inOwners, returns(func(_ *broken, r durable.ReadPending, page *[]durable.Effect, err *error) {
		if r.Limit == durable.MaxPageLimit {
			*page, *err = nil, &countersign.LimitError{Field: "limit", Limit: durable.MaxPageLimit - 1}
		}
	})},
	{"corrects a limit that is out of range", inMalformed, sends(func(_ *broken, r *durable.ReadHistory) { r.Limit = min(max(r.Limit, 0), durable.MaxPageLimit) })},
	{"an unknown owner has an empty history", inOwners, fails(func(*durable.UnknownOwnerError) error { return nil })},
	{"a cursor is only a position", inOwners, sends(func(_ *broken, r *durable.ReadPending) {
		if r.AfterID != "" {
			r.AfterID = "\U0010ffff"
		}
	})},
	{"a part is not called partial", inOwners, shows(func(img *ownerImage) { img.Partial = false })},
	{"no inbox ids stand for all of them", inOwners, returns(func(b *broken, r durable.LoadOwner, img *ownerImage, err *error) {
		if r.Parts != nil && len(r.Parts.Inbox) == 0 && *err == nil {
			img.Inbox = b.image(r.Owner).Inbox
		}
	})},
	{"no receipt ids stand for all of them", inOwners, returns(func(b *broken, r durable.LoadOwner, img *ownerImage, err *error) {
		if r.Parts != nil && len(r.Parts.Receipts) == 0 && *err == nil {
			img.Receipts = b.image(r.Owner).Receipts
		}
	})},
	{"loads the snapshot whatever was asked", inOwners, returns(func(b *broken, r durable.LoadOwner, img *ownerImage, err *error) {
		if r.Parts != nil && *err == nil {
			img.Snapshot = b.image(r.Owner).Snapshot
		}
	})},
	{"a limit asks for its part", inOwners, sends(func(_ *broken, r *durable.LoadOwner) {
		if r.Parts != nil && r.Parts.PendingLimit > 0 {
			parts := *r.Parts
			parts.Pending, r.Parts = true, &parts
		}
	})},

	// Values.
	{"trims ids", inNames, renames(strings.TrimSpace)},
	{"folds ids", inNames, renames(strings.ToLower)},
	{"composes ids", inNames, renames(func(id string) string { return strings.ReplaceAll(id, "e\u0301", "\u00e9") })},
	{"removes NUL from ids", inMalformed, renames(func(id string) string { return strings.ReplaceAll(id, "\x00", "") })},
	{"replaces what is not UTF-8", inMalformed, renames(func(id string) string { return strings.ToValidUTF8(id, "\ufffd") })},
	{"truncates ids that are too long", inMalformed, renames(func(id string) string { return id[:min(len(id), countersign.MaxIdentityBytes)] })},
	{"keeps 500 bytes of an id", inNames, renames(func(id string) string { return id[:min(len(id), 500)] })},
	{"joins owner and inbox id", inNames, returns(func(b *broken, c commit, res *committed, err *error) {
		key := "joined " + c.Owner + "/" + c.Inbox.ID
		if other, _ := b.data.get(key).(string); other != "" && other != c.Owner {
			*res, *err = committed{Through: 1, Duplicate: true}, nil
		} else if *err == nil {
			b.data.put(key, c.Owner)
		}
	})},
	{"keeps payloads as JSON", inContents, changesBytes(compact)},
	{"keeps payloads as text", inOwners + " " + inContents, changesBytes(func(p []byte) []byte { return bytes.ToValidUTF8(p, []byte("?")) })},
	{"cuts payloads at a NUL", inOwners + " " + inContents, changesBytes(func(p []byte) []byte { before, _, _ := bytes.Cut(p, []byte{0}); return before })},
	{"keeps 16 bits of a version", inNumbers, shows(func(img *ownerImage) {
		for i := range img.Outbox {
			img.Outbox[i].Payload.CodecVersion &= 0xffff
		}
	})},
	{"keeps 32 bits of a fence", inNumbers, shows(func(h *durable.Head) { h.Fence &= math.MaxUint32 })},
	{"keeps fences as floats", inNumbers, shows(func(img *ownerImage) { img.Fence = asFloat(img.Fence) })},
	{"keeps positions as floats", "recover/greatest_positions_are_exact", shows(func(img *ownerImage) { img.Position = asFloat(img.Position) })},
	{"the last position can not be reached", "recover/greatest_positions_are_exact", returns(func(_ *broken, c commit, res *committed, err *error) {
		if *err == nil && res.Through == countersign.MaxInteger {
			*res, *err = committed{}, &durable.PositionOverflowError{Owner: c.Owner, Position: c.ExpectedPosition}
		}
	})},
	{"mends what it reads", "recover/corrupt_images_are_refused", shows(func(img *ownerImage) {
		img.Receipts = slices.DeleteFunc(img.Receipts, func(r durable.Receipt) bool {
			return !slices.ContainsFunc(img.Outbox, func(e durable.Effect) bool { return e.ID == r.EffectID })
		})
	})},
	{"refuses a payload of the greatest size", inLargest, returns(func(_ *broken, c commit, res *committed, err *error) {
		if len(c.Receipts) > 0 && len(c.Receipts[0].Payload.Bytes) == durable.MaxPayloadBytes {
			*res, *err = committed{}, errDriver
		}
	})},
	{"truncates payloads that are too large", inLargest, sends(func(_ *broken, c *commit) {
		for i := range c.Effects {
			p := &c.Effects[i].Payload
			p.Bytes = p.Bytes[:min(len(p.Bytes), durable.MaxPayloadBytes)]
		}
	})},
	{"refuses a commit of the greatest size", inLargest, returns(func(_ *broken, c commit, res *committed, err *error) {
		if c.Size() == durable.MaxCommitBytes {
			*res, *err = committed{}, errDriver
		}
	})},
	{"keeps 999 records of a commit", inLargest, sends(func(_ *broken, c *commit) { c.Receipts = c.Receipts[:min(len(c.Receipts), 397)] })},
}

// compact removes white space from JSON.
func compact(text []byte) []byte {
	var b bytes.Buffer
	if json.Compact(&b, text) != nil {
		return text
	}
	return b.Bytes()
}

// asFloat returns an integer after it was a float.
func asFloat(n uint64) uint64 {
	if n > 1<<62 {
		return n
	}
	return uint64(float64(n))
}

var errDriver = errors.New("sql: database is closed")
