package events

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"strings"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A stock is an owner whose events are random facts, with the checkpoint that they give.
type stock struct {
	*session.Session
	random *rand.Rand
	facts  []*proof.Fact // by position, from 1
	want   proof.Checkpoint
}

func (s *stock) factOf(_ string, r durable.Record) (*proof.Fact, error) {
	return s.facts[r.Position-1], nil
}

// commit adds events. Of ten facts, about so many are retractions.
func (s *stock) commit(events, retractions int) {
	s.Helper()
	from := s.want.Through
	payloads := make([]durable.Payload, events)
	for i := range payloads {
		payloads[i] = sample.PayloadOf("event")
		value := strings.Repeat("\x00\xff", s.random.IntN(1000))
		fact := &proof.Fact{Type: proof.Create, EntityID: fmt.Sprint("\xff", len(s.facts)), Value: value}
		switch luck, entries := s.random.IntN(10), s.want.Entries; {
		case len(entries) == 0:
		case luck < retractions:
			fact = &proof.Fact{Type: proof.Retract, EntityID: entries[s.random.IntN(len(entries))].EntityID}
		case luck == 8:
			fact = &proof.Fact{Type: proof.Amend, EntityID: entries[s.random.IntN(len(entries))].EntityID, Value: value}
		case luck == 9:
			fact = nil
		}
		s.facts = append(s.facts, fact)
		var err error
		s.want, err = proof.Project(s.want, []proof.Step{{Position: s.want.Through + 1, Fact: fact}})
		if err != nil {
			s.Fatalf("bug in storetest: %v", err)
		}
	}
	c := durable.Commit{Owner: "a", Create: true, ExpectedPosition: from, Inbox: durable.Inbox{ID: fmt.Sprint(from)}, State: durable.Append(payloads...)}
	if _, err := s.Store.CommitOwner(s.Context(), c); err != nil {
		s.Fatalf("commit: %v", err)
	}
}

func (s *stock) catchUp() {
	s.Helper()
	if err := projection.New(session.GuardProjections(s, s.Store.Backend.(projection.Backend)), "p", s.factOf, projection.Options{}).CatchUp(s.Context()); err != nil {
		s.Fatalf("catch up: %v", err)
	}
}

func (s *stock) compare(when string) {
	s.Helper()
	got, err := projection.Read(s.Context(), s.Store, "p", "a")
	if err != nil || !got.Equal(s.want) {
		s.Fatalf("%s: want %d entities at position %d, got %d at %d, or other ones (error: %v)", when, len(s.want.Entries), s.want.Through, len(got.Entries), got.Through, err)
	}
}

// followInPages lets an owner's entities grow into pages, outgrow them and vanish. Readers must never notice pages.
func followInPages(t suite.T, h suite.Harness) {
	s := &stock{Session: session.New(t, h), random: rand.New(rand.NewPCG(1, 2))} //nolint:gosec // it must repeat
	ctx := t.Context()
	for _, round := range []struct{ events, retractions int }{{5, 0}, {25, 0}, {1, 0}, {10, 4}, {150, 0}, {200, 10}, {1, 10}, {30, 0}} {
		s.commit(round.events, round.retractions)
		s.catchUp()
		s.compare(fmt.Sprintf("after %+v", round))
	}
	s.refuseSteps()

	if err := s.Store.DropProjection(ctx, "p"); err != nil {
		t.Fatalf("drop: %v", err)
	}
	before := s.want
	s.want = proof.Checkpoint{}
	s.compare("after the drop")
	s.want = before
	s.catchUp()
	s.commit(1, 0)
	s.catchUp()
	s.compare("after it was built again")

	replaced := proof.Checkpoint{Through: s.want.Through}
	if err := s.Store.SaveCheckpoint(ctx, projection.SaveCheckpoint{Projection: "p", Owner: "a", From: s.want.Through, Checkpoint: replaced}); err != nil {
		t.Fatalf("replace the checkpoint: %v", err)
	}
	s.want = replaced
	s.compare("after it was replaced")
	s.commit(30, 0)
	s.catchUp()
	s.commit(1, 0)
	s.catchUp()
	if !s.CanTest(suite.NeedClosing) {
		return
	}
	if _, err := s.Store.Backend.(durable.Operations).EraseOwner(ctx, durable.EndOwner{Owner: "a", Operator: "ann", Reason: "asked"}); err != nil {
		t.Fatalf("erase: %v", err)
	}
	s.want = proof.Checkpoint{}
	s.compare("after the erasure")
}

// refuseSteps sends steps that must change nothing.
func (s *stock) refuseSteps() {
	ctx := s.Context()
	claim, err := s.Store.ClaimObserver(ctx, eventlog.ClaimObserver{Key: projection.Key("p"), Holder: "runner"})
	if err != nil {
		s.Fatalf("claim: %v", err)
	}
	paged, err := s.Store.ReadProgress(ctx, projection.ReadProgress{Projection: "p", Owner: "a", SkipPages: true})
	if err != nil || paged.Checkpoint.Through != s.want.Through || paged.Paged != (len(paged.Checkpoint.Entries) == 0) {
		s.Errorf("without its pages: got %d entities at %d, paged: %t (error: %v)", len(paged.Checkpoint.Entries), paged.Checkpoint.Through, paged.Paged, err)
	}
	next := s.want.Through + 1
	create := &proof.Fact{Type: proof.Create, EntityID: "new"}
	tooLarge := &proof.Fact{Type: proof.Create, EntityID: "large", Value: strings.Repeat("v", projection.MaxCheckpointBytes)}
	for _, c := range []struct {
		want  string
		fence uint64
		steps []proof.Step
	}{
		{"*eventlog.StaleObserverError", claim.Fence - 1, []proof.Step{{Position: next, Fact: create}}},
		{"*projection.CheckpointConflictError", claim.Fence, []proof.Step{{Position: next - 1}, {Position: next}}},
		{"*projection.CheckpointConflictError", claim.Fence, []proof.Step{{Position: next + 1}}},
		{"*proof.ProjectionError", claim.Fence, []proof.Step{{Position: next, Fact: create}, {Position: next + 1, Fact: create}}},
		{"*countersign.LimitError", claim.Fence, []proof.Step{{Position: next, Fact: tooLarge}}},
		{"*countersign.MalformedError", claim.Fence, []proof.Step{{Position: 0}}},
	} {
		err := s.Store.SaveCheckpoint(ctx, projection.SaveCheckpoint{Projection: "p", Owner: "a", From: c.steps[0].Position - 1, Steps: c.steps, Fence: c.fence})
		for err != nil && fmt.Sprintf("%T", err) != c.want {
			err = errors.Unwrap(err)
		}
		if err == nil {
			s.Errorf("steps must be refused with a %s", c.want)
		}
		s.compare("after a " + c.want)
	}
	s.DB.Clock.Pass(eventlog.DefaultLease)
}

// keepStateCheckpoints saves the state of a host. It goes with a transaction that is rolled back, and when its owner is closed.
func keepStateCheckpoints(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	states := s.Store.Backend.(durable.StateStore)
	ctx := t.Context()
	s.CommitEffects("a")
	none := durable.StateCheckpoint{Owner: "a"}
	saved := durable.StateCheckpoint{Owner: "a", Position: 1, Data: sample.EveryByte()}
	want := func(when string, want durable.StateCheckpoint) {
		got, err := states.ReadStateCheckpoint(ctx, "a")
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: want %d bytes at position %d, got %d at %d (error: %v)", when, len(want.Data), want.Position, len(got.Data), got.Position, err)
		}
	}
	save := func(c durable.StateCheckpoint) {
		if err := states.SaveStateCheckpoint(ctx, c); err != nil {
			t.Fatalf("save a state at position %d: %v", c.Position, err)
		}
	}
	if s.CanTest(suite.NeedTransactions) {
		err := s.Store.Backend.(store.Transactor).Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
			if inside, ok := tx.(durable.StateStore); ok {
				if err := inside.SaveStateCheckpoint(ctx, saved); err != nil {
					return err
				}
			}
			return model.ErrBody
		})
		if !errors.Is(err, model.ErrBody) {
			t.Fatalf("save a state in a transaction: %v", err)
		}
	}
	want("after a rollback", none)
	largest := durable.StateCheckpoint{Owner: "a", Position: 1, Data: make([]byte, durable.MaxStateBytes)}
	for _, c := range []durable.StateCheckpoint{largest, none, saved} {
		save(c)
		want("after it was saved", c)
	}
	if !s.CanTest(suite.NeedClosing) {
		return
	}
	if _, err := s.Store.Backend.(durable.Operations).CloseOwner(ctx, durable.EndOwner{Owner: "a", Operator: "ann", Reason: "done"}); err != nil {
		t.Fatalf("close: %v", err)
	}
	want("after the closing", none)
	save(saved)
	want("after a late save", none)
}
