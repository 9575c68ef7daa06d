package values

import (
	"errors"
	"fmt"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// RecoverCases plant images that no request can make.
var RecoverCases = []suite.Case{
	{Group: "recover", Name: "greatest_positions_are_exact", Needs: []suite.Need{suite.NeedOwners, suite.NeedPlant}, Run: commitAtEdges},
	{Group: "recover", Name: "corrupt_images_are_refused", Needs: []suite.Need{suite.NeedOwners, suite.NeedPlant}, Run: plantCorruptImages},
}

// plant writes an image directly to the store, without checking any rule. It reports whether the
// database can hold the image.
func plant(s *session.Session, img durable.Image) bool {
	s.Helper()
	err := s.DB.Harness.Plant(s.Context(), s.Store.Backend, img)
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		s.Failf(img, "Harness.Plant: %v", err)
	}
	return err == nil
}

// imageAt returns an owner at a position, with one record of each kind there. A history has only its
// last record, so the image is corrupt, but commits do not read the rest.
func imageAt(owner string, mode durable.Mode, position uint64) durable.Image {
	img := durable.Image{
		Head:     durable.Head{Owner: owner, Mode: mode, Position: position, Fence: sample.FirstFence},
		Inbox:    []durable.InboxRecord{{ID: "planted", Fingerprint: []byte("sum"), CommittedThrough: position}},
		Outbox:   []durable.Effect{{ID: "done", AcceptedAt: position, Payload: sample.Payload("a")}, {ID: "pending", AcceptedAt: position, Payload: sample.Payload("b")}},
		Receipts: []durable.Receipt{{ID: "planted", EffectID: "done", Outcome: durable.Rejected, RecordedAt: position, Fence: sample.FirstFence, Payload: sample.Payload("c")}},
	}
	last := durable.Record{Position: position, Payload: sample.Payload("state")}
	if mode == durable.Snapshot {
		img.Snapshot = &last
	} else {
		img.History = []durable.Record{last}
	}
	return img
}

// commitAtEdges commits to owners whose positions a driver may truncate, and gives out the last
// position that there is.
func commitAtEdges(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	for i, position := range edges[1:] {
		for _, mode := range []durable.Mode{durable.EventHistory, durable.Snapshot} {
			owner := fmt.Sprint(mode, i)
			img := imageAt(owner, mode, position)
			if !plant(s, img) {
				t.Fatalf("Harness.Plant returned ErrUnsupported for an image that every database must be able to hold")
			}
			s.Model.Owners[owner] = model.Sorted(deep.Clone(img))
			c := s.Commit(owner, "m")
			if mode == durable.EventHistory && position >= countersign.MaxInteger-1 {
				s.Send(model.Overflow, c) // it has two events
				c.State = sample.StateOf(mode, "one")
			}
			if position == countersign.MaxInteger {
				s.Send(model.Overflow, c)
				c.State = sample.StateOf(map[durable.Mode]durable.Mode{durable.EventHistory: durable.Snapshot, durable.Snapshot: durable.EventHistory}[mode], "other")
				s.Send(model.ModeMismatch, c)
				continue
			}
			wrong := c
			wrong.ExpectedPosition ^= 1 // the next integer, which may be the same float
			s.Send(model.PositionConflict, wrong)
			s.Send(model.Accepted, c)
			s.Send(model.Accepted, durable.RecordReceipt{Owner: owner, Fence: sample.FirstFence, Receipt: sample.Applied("r", "pending")})
		}
	}
	s.Reopen()
}

// corruptions change an image so that no sequence of commits could produce it. There is one for each
// way in which a store could hide or mend what it reads. The tests of package durable have them all.
var corruptions = map[durable.CorruptReason]func(img *durable.Image){
	durable.HistoryNotContiguous: func(img *durable.Image) { img.History = slices.Delete(img.History, 1, 2) },
	durable.SnapshotInHistoryOwner: func(img *durable.Image) {
		img.Snapshot = &durable.Record{Position: 3, Payload: sample.Payload("snapshot")}
	},
	durable.RecordPastPosition:   func(img *durable.Image) { img.Inbox[0].CommittedThrough = 4 },
	durable.RecordBeforeCommit:   func(img *durable.Image) { img.Outbox[1].AcceptedAt = 0 },
	durable.ReceiptWithoutEffect: func(img *durable.Image) { img.Outbox = img.Outbox[1:] },
	durable.EffectReceiptedTwice: func(img *durable.Image) {
		second := img.Receipts[0]
		second.ID = "second"
		img.Receipts = append(img.Receipts, second)
	},
	durable.FencePastOwner: func(img *durable.Image) { img.Receipts[0].Fence = img.Fence + 1 },
	durable.CorruptOutcome: func(img *durable.Image) { img.Receipts[0].Outcome = "maybe" },
	durable.CorruptPayload: func(img *durable.Image) { img.History[1].Payload.SchemaVersion = 0 },
}

// plantCorruptImages plants each corruption that the database can hold. LoadOwner must return it or
// refuse it, so that Recover can report it.
func plantCorruptImages(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	var impossible []durable.CorruptReason
	for reason, change := range corruptions {
		img := imageAt(string(reason), durable.EventHistory, 3)
		img.History = []durable.Record{{Position: 1, Payload: sample.Payload("a")}, {Position: 2, Payload: sample.Payload("b")}, {Position: 3, Payload: sample.Payload("c")}}
		change(&img)
		if !plant(s, img) {
			impossible = append(impossible, reason)
			continue
		}
		_, err := durable.Recover(t.Context(), s.Store, img.Owner)
		if e, ok := errors.AsType[*durable.CorruptImageError](err); !ok || e.Reason != reason || e.Owner != img.Owner {
			s.Failf(img, "want a *CorruptImageError with reason %q, got %v", reason, err)
		}
	}
	t.Logf("the database can't hold these corruptions: %q", impossible)
}
