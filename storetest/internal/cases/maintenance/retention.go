package maintenance

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// RetentionCases are about pruning and erasure.
var RetentionCases = []suite.Case{
	{Group: "retention", Name: "old_messages_are_refused", Needs: []suite.Need{suite.NeedOwners, suite.NeedAnswers, suite.NeedRetention}, Run: pruneOldMessages},
	{Group: "retention", Name: "messages_are_handled_once_while_others_are_deleted", Needs: []suite.Need{suite.NeedOwners, suite.NeedAnswers, suite.NeedRetention}, Run: pruneDuringDeliveries},
	{Group: "retention", Name: "closed_owners_refuse_commits", Needs: []suite.Need{suite.NeedOwners, suite.NeedClosing}, Run: closeOwners},
	{Group: "retention", Name: "erased_owners_keep_their_digest", Needs: []suite.Need{suite.NeedOwners, suite.NeedClosing}, Run: eraseOwners},
	{Group: "retention", Name: "inbox_records_outlive_the_latest_publication", Needs: []suite.Need{suite.NeedOwners, suite.NeedRetention}, Run: keepRepublished},
	{Group: "retention", Name: "each_policy_sees_all_records", Needs: []suite.Need{suite.NeedOwners, suite.NeedAnswers, suite.NeedRetention}, Run: pruneBesideOtherPolicies},
	{Group: "retention", Name: "erasure_discards_timers_that_are_not_due", Needs: []suite.Need{suite.NeedOwners, suite.NeedClosing, suite.NeedOutbox}, Run: eraseTimers},
}

// handleAt lets an owner handle a message that was published at a time, with an effect.
func handleAt(s *session.Session, owner, id string, published time.Time) (durable.Committed, error) {
	s.Helper()
	img, err := s.Store.LoadOwner(s.Context(), durable.LoadOwner{Owner: owner, Parts: &durable.Parts{}})
	if _, unknown := errors.AsType[*durable.UnknownOwnerError](err); err != nil && !unknown {
		s.Fatalf("load: %v", err)
	}
	return s.Store.CommitOwner(s.Context(), durable.Commit{
		Owner: owner, Create: true, ExpectedPosition: img.Position, Fence: img.Fence, Inbox: durable.Inbox{ID: id, PublishedAt: published},
		State: durable.Append(sample.PayloadOf(id)), Effects: []durable.Intent{{ID: id, Payload: sample.PayloadOf("effect")}},
	})
}

// sendAgain is how a message ends that is delivered after some records were deleted.
type sendAgain struct {
	subject, id string
	published   time.Time
	want        string // "handled", "known" or "too old"
}

func pruneOldMessages(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.DB.Clock.Pass(1000 * time.Hour)
	old, never := s.DB.Clock.Now(), time.Time{}
	handled := 0
	answer := func(handler, id string, published time.Time) error {
		_, err := once.Do(t.Context(), session.DatabaseOf(s.Store), once.Message{Handler: handler, ID: id, PublishedAt: published}, func(context.Context, session.OnceTx) (int, error) {
			handled++
			return handled, nil
		})
		return err
	}
	first := func(subject, id string, published time.Time) {
		t.Helper()
		_, err := handleAt(s, subject, id, published)
		if err := errors.Join(err, answer(subject, id, published)); err != nil {
			t.Fatalf("message %q: %v", id, err)
		}
	}
	first("orders", "old", old)
	first("orders", "timeless", never)
	first("others", "timeless", never)
	for _, effect := range []string{"old", "timeless"} {
		if _, err := s.Store.RecordReceipt(t.Context(), durable.RecordReceipt{Owner: "orders", Receipt: durable.TerminalReceipt{ID: effect, EffectID: effect, Outcome: durable.Applied, Payload: sample.PayloadOf("")}}); err != nil {
			t.Fatalf("receipt: %v", err)
		}
	}
	s.DB.Clock.Pass(10 * sample.Day)
	recent := s.DB.Clock.Now()
	first("orders", "recent", recent)
	if p := s.Prune(retention.Policy{}); p.Answers+p.Inbox+p.Effects > 0 {
		t.Errorf("without a policy, %+v was deleted", p)
	}
	if p := s.Prune(retention.Policy{Answers: 7 * sample.Day, Inbox: 7 * sample.Day, Effects: 7 * sample.Day}); p.Answers != 1 || p.Inbox != 1 || p.Effects != 2 {
		t.Errorf("want one answer, one inbox record and two effects deleted, got %+v", p)
	}
	if err := s.DB.Close(); err != nil {
		t.Errorf("close: %v", err)
	}
	s.Store = s.DB.Handle()
	for _, m := range []sendAgain{
		{"orders", "old", old, "too old"}, {"orders", "late", old, "too old"}, {"orders", "another", never, "too old"},
		{"orders", "timeless", never, "known"}, {"orders", "recent", recent, "known"}, {"orders", "new", recent, "handled"},
		{"others", "timeless", never, "known"}, {"others", "another", never, "handled"},
	} {
		committed, err := handleAt(s, m.subject, m.id, m.published)
		if got := ending(committed.Duplicate, err); got != m.want {
			t.Errorf("owner: want message %+v to be %s, it was %s: %v", m, m.want, got, err)
		}
		before := handled
		err = answer(m.subject, m.id, m.published)
		if got := ending(handled == before, err); got != m.want {
			t.Errorf("once: want message %+v to be %s, it was %s: %v", m, m.want, got, err)
		}
		if once.IsDeadLetter(err) != (m.want == "too old") {
			t.Errorf("IsDeadLetter of %v is wrong", err)
		}
	}
	img, err := durable.Recover(t.Context(), s.Store, "orders")
	if err != nil || len(img.History) != 4 || len(img.Outbox) != 2 || len(img.Pending) != 2 || len(img.Receipts) != 0 {
		t.Errorf("the history and pending effects must stay, got %+v, %v", img, err)
	}
}

func ending(known bool, err error) string {
	_, gap := errors.AsType[*countersign.RetentionGapError](err)
	switch {
	case gap:
		return "too old"
	case err != nil:
		return "an error"
	case known:
		return "known"
	}
	return "handled"
}

// pruneDuringDeliveries delivers messages several times, while another process deletes the answers to old ones.
func pruneDuringDeliveries(t suite.T, h suite.Harness) {
	const messages, callers = 40, 4
	s := session.New(t, h)
	s.DB.Clock.Pass(1000 * time.Hour)
	s.Create("till", durable.EventHistory)
	pool := s.DB.Pool()
	published, handled := make([]time.Time, messages), make([]bool, messages)
	var mu sync.Mutex
	var wg sync.WaitGroup
	deliverOne := func(caller, n int) {
		mu.Lock()
		if published[n].IsZero() {
			published[n] = s.DB.Clock.Now()
		}
		m := once.Message{Handler: "sell", ID: fmt.Sprint(n), PublishedAt: published[n]}
		mu.Unlock()
		_, err := session.RetryUntilDone(t.Context(), func() (string, error) {
			return session.Deliver(t.Context(), pool(caller), "till", m, "sold", nil)
		})
		if _, gap := errors.AsType[*countersign.RetentionGapError](err); err != nil && !gap {
			t.Errorf("message %d: %v", n, err)
		}
		mu.Lock()
		defer mu.Unlock()
		handled[n] = handled[n] || err == nil
	}
	seed := suite.NewSeed(t)
	for caller := range callers {
		r := suite.NewRand(seed, caller)
		wg.Go(func() {
			defer suite.FailOnPanic(t)
			for n := range messages {
				deliverOne(caller, n)
				deliverOne(caller, r.IntN(n+1))
			}
		})
	}
	delivered := make(chan struct{})
	go func() { wg.Wait(); close(delivered) }()
	pruner, deleted := pool(callers).Backend.(retention.Store), 0
	for running := true; running || deleted == 0; {
		select {
		case <-delivered:
			running = false
		default:
		}
		s.DB.Clock.Pass(10 * time.Minute)
		p, err := session.RetryUntilDone(t.Context(), func() (retention.Pruned, error) {
			return pruner.Prune(t.Context(), retention.Policy{Answers: time.Hour})
		})
		if deleted += p.Answers; err != nil {
			t.Fatalf("prune: %v", err)
		}
	}
	for n := range messages {
		deliverOne(0, n)
	}
	sold := uint64(0)
	for _, once := range handled {
		if once {
			sold++
		}
	}
	if n := session.Sales(t, s.Store, "till"); n != sold {
		t.Errorf("%d messages were handled, and %d sales are stored", sold, n)
	}
}

// closes checks who has closed an owner.
func closes(s *session.Session, got durable.Closing, err error, closed, erased string) {
	s.Helper()
	if err != nil || got.Operator != closed || got.ErasedBy != erased || got.At.IsZero() || (erased == "") != got.ErasedAt.IsZero() {
		s.Errorf("want it closed by %q and erased by %q, got %+v, %v", closed, erased, got, err)
	}
}

// refusesClosed checks the error of a request for a closed owner.
func refusesClosed(s *session.Session, err error, closed, erased string) {
	s.Helper()
	c, ok := errors.AsType[*durable.ClosedError](err)
	if !ok || c.Operator != closed || c.ErasedBy != erased {
		s.Errorf("want a *ClosedError by %q, erased by %q, got %v", closed, erased, err)
	}
}

func closeOwners(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	for _, owner := range []string{"a", "b"} {
		if _, err := handleAt(s, owner, "m", time.Time{}); err != nil {
			t.Fatalf("commit: %v", err)
		}
	}
	_, err := s.Store.CloseOwner(t.Context(), durable.EndOwner{Owner: "none", Operator: "ann"})
	if _, ok := errors.AsType[*durable.UnknownOwnerError](err); !ok {
		t.Errorf("want an *UnknownOwnerError, got %v", err)
	}
	if _, err := s.Store.CloseOwner(t.Context(), durable.EndOwner{Owner: "a"}); !errors.Is(err, countersign.ErrMalformed) {
		t.Errorf("an operator without a name must be malformed, got %v", err)
	}
	for _, operator := range []string{"ann", "bob"} {
		closing, err := s.Store.CloseOwner(t.Context(), durable.EndOwner{Owner: "a", Operator: operator, Reason: "gone"})
		closes(s, closing, err, "ann", "")
	}
	for range 2 {
		_, err := handleAt(s, "a", "another", time.Time{})
		refusesClosed(s, err, "ann", "")
		_, err = s.Store.AdvanceFence(t.Context(), durable.AdvanceFence{Owner: "a", Next: true})
		refusesClosed(s, err, "ann", "")
		if c, err := handleAt(s, "a", "m", time.Time{}); err != nil || !c.Duplicate || c.Through != 1 {
			t.Errorf("a message that was handled before must be a duplicate, got %+v, %v", c, err)
		}
		if _, err := handleAt(s, "b", fmt.Sprint(s.Step), time.Time{}); err != nil {
			t.Errorf("another owner: %v", err)
		}
		if err := s.DB.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
		s.Store = s.DB.Handle()
		s.Step++
	}
	if _, err := s.Store.RecordReceipt(t.Context(), durable.RecordReceipt{Owner: "a", Receipt: durable.TerminalReceipt{ID: "r", EffectID: "m", Outcome: durable.Applied, Payload: sample.PayloadOf("")}}); err != nil {
		t.Errorf("a closed owner must take receipts, got %v", err)
	}
}

func eraseOwners(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	for _, id := range []string{"1", "2"} {
		if _, err := handleAt(s, "a", id, time.Time{}); err != nil {
			t.Fatalf("commit: %v", err)
		}
	}
	if s.Has.Projections {
		if err := s.Store.SaveCheckpoint(t.Context(), projection.SaveCheckpoint{Projection: "p", Owner: "a", Checkpoint: proof.Checkpoint{Through: 2, ProjectionVersion: 1, Entries: []proof.Entry{{EntityID: "e", Value: "private"}}}}); err != nil {
			t.Fatalf("save: %v", err)
		}
	}
	erase := durable.EndOwner{Owner: "a", Operator: "bob", Reason: "the customer asked for it"}
	_, err := s.Store.EraseOwner(t.Context(), erase)
	if _, ok := errors.AsType[*durable.PendingEffectsError](err); !ok {
		t.Errorf("want a *PendingEffectsError, got %v", err)
	}
	if closing, err := s.Store.ReadClosing(t.Context(), "a"); err != nil || closing != (durable.Closing{}) {
		t.Errorf("an owner that can't be erased must stay open, got %+v, %v", closing, err)
	}
	for _, id := range []string{"1", "2"} {
		if _, err := s.Store.RecordReceipt(t.Context(), durable.RecordReceipt{Owner: "a", Receipt: durable.TerminalReceipt{ID: id, EffectID: id, Outcome: durable.Applied, Payload: sample.PayloadOf("")}}); err != nil {
			t.Fatalf("receipt: %v", err)
		}
	}
	before, err := s.Store.LoadOwner(t.Context(), durable.LoadOwner{Owner: "a"})
	if err != nil {
		t.Fatalf("load: %v", err)
	}
	whole, err := proof.FingerprintHistory("a", before.History, sample.PayloadOf(""))
	if err != nil {
		t.Fatalf("fingerprint: %v", err)
	}
	for range 2 {
		closing, err := s.Store.EraseOwner(t.Context(), erase)
		if closes(s, closing, err, "bob", "bob"); closing.Digest != whole.SourceDigest() {
			t.Errorf("the digest of the history must stay: want %s, got %s", whole.SourceDigest(), closing.Digest)
		}
		_, err = handleAt(s, "a", "1", time.Time{})
		refusesClosed(s, err, "bob", "bob")
		img, err := durable.Recover(t.Context(), s.Store, "a")
		if err != nil || img.Position != 2 || img.Fence != before.Fence || !img.Erased || len(img.History)+len(img.Inbox)+len(img.Outbox)+len(img.Receipts) > 0 {
			t.Errorf("want position and fence only, got %+v, %v", img, err)
		}
		if s.Has.Projections {
			if p, err := s.Store.ReadProgress(t.Context(), projection.ReadProgress{Projection: "p", Owner: "a"}); err != nil || len(p.Checkpoint.Entries) > 0 {
				t.Errorf("its part of projections must be deleted, got %+v, %v", p, err)
			}
		}
		if err := s.DB.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
		s.Store = s.DB.Handle()
	}
	if _, err := s.Store.EraseOwner(t.Context(), durable.EndOwner{Owner: "none", Operator: "ann"}); !errors.Is(err, countersign.ErrRefused) {
		t.Errorf("want an *UnknownOwnerError, got %v", err)
	}
}

// keepRepublished sends messages again before their records expire: one in a commit, and one through a host.
func keepRepublished(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.DB.Clock.Pass(1000 * time.Hour)
	host := durable.NewHost(s.Store, durable.Machine[int, int, int]{
		Version: 1,
		Apply:   func(sum, n int) int { return sum + n },
		Decide:  func(_, n int) (durable.Decision[int], error) { return durable.Decision[int]{Events: []int{n}}, nil },
	}, &durable.HostOptions{Create: true})
	send := func(published time.Time, want string) {
		t.Helper()
		res, err := handleAt(s, "direct", "m", published)
		if got := ending(res.Duplicate, err); got != want {
			t.Errorf("commit: want the publication of %v to be %s, it was %s: %v", published, want, got, err)
		}
		res, err = host.Handle(t.Context(), durable.Grant{Owner: "hosted"}, durable.Inbox{ID: "m", PublishedAt: published}, 1)
		if got := ending(res.Duplicate, err); got != want {
			t.Errorf("host: want the publication of %v to be %s, it was %s: %v", published, want, got, err)
		}
	}
	first := s.DB.Clock.Now()
	send(first, "handled")
	s.DB.Clock.Pass(4 * sample.Day)
	second := s.DB.Clock.Now()
	send(second, "known")
	send(first, "known") // must not move the record back
	s.DB.Clock.Pass(3 * sample.Day)
	s.Prune(retention.Policy{Inbox: 5 * sample.Day})
	send(second, "known")
	s.DB.Clock.Pass(3 * sample.Day)
	s.Prune(retention.Policy{Inbox: 5 * sample.Day})
	s.Prune(retention.Policy{Inbox: 50 * sample.Day}) // a longer horizon brings no record back
	send(second, "too old")
}

// pruneBesideOtherPolicies lets another process do a step with another policy after each step of PruneAll. An old answer
// ends the first step, so the inbox comes after a step of the other process.
func pruneBesideOtherPolicies(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.DB.Clock.Pass(1000 * time.Hour)
	other := s.DB.Handle().Backend.(retention.Store)
	for i, policy := range []retention.Policy{{Jobs: sample.Day}, {Inbox: 100 * sample.Day}} {
		if _, err := handleAt(s, "a", fmt.Sprint(i), s.DB.Clock.Now()); err != nil {
			t.Fatalf("commit: %v", err)
		}
		message := once.Message{Handler: "h", ID: fmt.Sprint(i), PublishedAt: s.DB.Clock.Now()}
		if _, err := once.Do(t.Context(), session.DatabaseOf(s.Store), message, func(context.Context, session.OnceTx) (int, error) { return i, nil }); err != nil {
			t.Fatalf("answer: %v", err)
		}
		s.DB.Clock.Pass(2 * sample.Day)
		own := retention.Policy{Answers: sample.Day, Inbox: sample.Day}
		pruned, err := retention.PruneAll(t.Context(), s.Store.Backend.(retention.Store), own, func(retention.Pruned) {
			if _, err := other.Prune(t.Context(), policy); err != nil {
				t.Errorf("prune: %v", err)
			}
		})
		if err != nil || pruned.Inbox != 1 {
			t.Errorf("beside %+v, want one inbox record deleted, got %+v, %v", policy, pruned, err)
		}
	}
}

func eraseTimers(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.DB.Clock.Pass(1000 * time.Hour)
	for i, owner := range []string{"due", "later"} {
		timer := durable.Intent{ID: "remind", Payload: sample.PayloadOf("private"), NotBefore: s.DB.Clock.Now().Add(time.Duration(1+10*i) * sample.Day)}
		_, err := s.Store.CommitOwner(t.Context(), durable.Commit{
			Owner: owner, Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(sample.PayloadOf("")), Effects: []durable.Intent{timer},
		})
		if err != nil {
			t.Fatalf("commit: %v", err)
		}
	}
	s.DB.Clock.Pass(2 * sample.Day)
	_, err := s.Store.EraseOwner(t.Context(), durable.EndOwner{Owner: "due", Operator: "ann"})
	if _, ok := errors.AsType[*durable.PendingEffectsError](err); !ok {
		t.Errorf("a timer that is due must be published first: want a *PendingEffectsError, got %v", err)
	}
	closing, err := s.Store.EraseOwner(t.Context(), durable.EndOwner{Owner: "later", Operator: "ann"})
	closes(s, closing, err, "ann", "ann")
	s.DB.Clock.Pass(20 * sample.Day)
	claimed, err := s.Store.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: 2})
	if err != nil || len(claimed) != 1 || claimed[0].Owner != "due" {
		t.Errorf("want only the timer of the owner that was not erased, got %+v, %v", claimed, err)
	}
}
