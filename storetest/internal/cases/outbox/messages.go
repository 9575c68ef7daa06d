package outbox

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// MessageCases are about messages that are sent without a commit of an owner.
var MessageCases = []suite.Case{
	messageCase("commit_with_their_transaction", sendInTransactions, suite.NeedTransactions),
	messageCase("keep_their_bytes_and_their_order", sendInOrder),
	messageCase("with_an_id_are_stored_once", sendTwice),
	messageCase("outlast_an_outage", sendDuringOutage),
	messageCase("of_concurrent_senders_all_arrive", sendAtOnce, suite.NeedTransactions),
	messageCase("keep_the_reason_of_a_rejection", rejectMessage, suite.NeedRelayOperations),
	messageCase("wait_for_a_parked_one_with_their_key", holdKey, suite.NeedOwners, suite.NeedRelayOperations),
	messageCase("have_receipts", receiveMessages, suite.NeedOwners, suite.NeedRelayOperations, suite.NeedRetention),
	messageCase("keep_their_first_origin", sendWithOrigins, suite.NeedRelayOperations),
	messageCase("of_commits_keep_their_origin", commitWithOrigins, suite.NeedOwners, suite.NeedRelayOperations),
	messageCase("have_owners_that_take_no_commits", commitToKey, suite.NeedOwners, suite.NeedClosing),
	messageCase("are_pruned_with_their_owners", pruneMessages, suite.NeedOwners, suite.NeedRetention),
	messageCase("are_erased_and_their_key_goes_on", eraseMessages, suite.NeedOwners, suite.NeedClosing),
}

func messageCase(name string, run func(s *session.Session), needs ...suite.Need) suite.Case {
	return suite.Case{Group: "messages", Name: name, Needs: append(needs, suite.NeedOutbox, suite.NeedSender), Run: func(t suite.T, h suite.Harness) {
		s := session.New(t, h)
		s.DB.Clock.Pass(time.Hour)
		run(s)
	}}
}

func keyed(key, text string) relay.Message {
	return relay.Message{Kind: "orders", Key: key, Payload: []byte(text)}
}

func mustSend(s *session.Session, messages ...relay.Message) {
	s.Helper()
	if err := relay.Send(s.Context(), s.Store.EffectStore, messages...); err != nil {
		s.Fatalf("send: %v", err)
	}
}

func claimMessages(s *session.Session) []relay.Claimed {
	s.Helper()
	all, err := s.Store.ClaimEffects(s.Context(), relay.ClaimEffects{Relay: "r", Owners: relay.MaxOwners, AttemptLimit: 2})
	if err != nil {
		s.Fatalf("claim: %v", err)
	}
	return all
}

func mustSettle(s *session.Session, req relay.SettleEffects) {
	s.Helper()
	if _, err := s.Store.SettleEffects(s.Context(), req); err != nil {
		s.Fatalf("settle: %v", err)
	}
}

// publishMessages publishes all that is due. The keys are in order, and so are the messages of each.
func publishMessages(s *session.Session) (all []relay.Publication) {
	s.Helper()
	for claimed := claimMessages(s); len(claimed) > 0; claimed = claimMessages(s) {
		for _, c := range claimed {
			req := relay.SettleEffects{Lease: c.Lease}
			for _, p := range c.Publications {
				req.Results = append(req.Results, relay.Result{EffectID: p.Effect.ID, Outcome: durable.Applied})
			}
			mustSettle(s, req)
			all = append(all, c.Publications...)
		}
	}
	slices.SortStableFunc(all, func(a, b relay.Publication) int { return strings.Compare(a.Key(), b.Key()) })
	return all
}

// mustPublish publishes all that is due, and compares it with texts of the form key=payload.
func mustPublish(s *session.Session, want ...string) []relay.Publication {
	s.Helper()
	all := publishMessages(s)
	var got []string
	for _, p := range all {
		got = append(got, p.Key()+"="+string(p.Effect.Payload.Bytes))
	}
	if !slices.Equal(got, want) {
		s.Fatalf("published %q, want %q", got, want)
	}
	return all
}

// mustHaveOwners checks how many of the publications' owners exist.
func mustHaveOwners(s *session.Session, want int, published []relay.Publication) {
	s.Helper()
	got := 0
	for _, p := range published {
		_, err := s.Store.LoadOwner(s.Context(), durable.LoadOwner{Owner: p.Owner})
		if _, isGone := errors.AsType[*durable.UnknownOwnerError](err); !isGone {
			got++
		}
	}
	if got != want {
		s.Fatalf("%d reserved owners exist, want %d", got, want)
	}
}

func sendInTransactions(s *session.Session) {
	errUndo := errors.New("undo")
	for _, result := range []error{errUndo, nil, errUndo} {
		err := s.Store.Backend.(store.Transactor).Atomically(s.Context(), func(ctx context.Context, tx store.Backend) error {
			text := fmt.Sprint(result)
			return errors.Join(relay.Send(ctx, tx, keyed("a", text)), relay.Send(ctx, tx, keyed("a", "next"), keyed("", text)), result)
		})
		if !errors.Is(err, result) {
			s.Fatalf("the transaction returned %v, want %v", err, result)
		}
	}
	mustPublish(s, "=<nil>", "a=<nil>", "a=next")
}

func sendInOrder(s *session.Session) {
	binary := []byte("\x00\xff{ }")
	mustSend(s)
	mustSend(s,
		relay.Message{Kind: "placed", Key: "a", ID: "z", Payload: binary},
		relay.Message{Kind: "placed", Key: "A\n"},
		relay.Message{Kind: "paid", Key: "a", ID: "y", Payload: []byte("2")},
		keyed("", "same"),
	)
	clear(binary)
	mustSend(s, keyed("a", "3"), keyed("", "same"))
	ids := map[string]bool{}
	var kinds []string
	for _, p := range mustPublish(s, "=same", "=same", "A\n=", "a=\x00\xff{ }", "a=2", "a=3") {
		ids[p.ID] = true
		kinds = append(kinds, p.Effect.Kind)
	}
	if want := []string{"orders", "orders", "placed", "placed", "paid", "orders"}; len(ids) != len(want) || !slices.Equal(kinds, want) {
		s.Errorf("got %d different ids and the kinds %q, want one for each of %q", len(ids), kinds, want)
	}
}

func sendTwice(s *session.Session) {
	first := relay.Message{Kind: "orders", Key: "a", ID: "1", Payload: []byte("first")}
	alone := relay.Message{Kind: "orders", ID: "1", Payload: []byte("alone")}
	mustSend(s, first, first, alone)
	mustSend(s, alone, first)
	mustPublish(s, "=alone", "a=first")
	mustSend(s, first, alone)
	first.Payload = []byte("other")
	err := relay.Send(s.Context(), s.Store.EffectStore, keyed("A", "with the refused one"), first)
	if _, ok := errors.AsType[*durable.IdentityConflictError](err); !ok {
		s.Errorf("another payload under the same id: got %v, want an IdentityConflictError", err)
	}
	mustPublish(s)
}

func sendDuringOutage(s *session.Session) {
	mustSend(s, keyed("a", "1"), keyed("a", "2"))
	for attempt := 1; attempt <= relay.DefaultAttemptLimit+1; attempt++ {
		claimed := claimMessages(s)
		if len(claimed) != 1 || claimed[0].Publications[0].Attempt != attempt {
			s.Fatalf("attempt %d has claimed %+v", attempt, claimed)
		}
		mustSettle(s, relay.SettleEffects{Lease: claimed[0].Lease, Failed: claimed[0].Publications[0].Effect.ID, Error: "away"})
		if attempt == 1 {
			mustSend(s, keyed("b", "goes on"), keyed("", "goes on"))
			mustPublish(s, "=goes on", "b=goes on")
		}
		s.DB.Clock.Pass(time.Hour)
	}
	mustPublish(s, "a=1", "a=2")
}

// sendAtOnce lets transactions create the same two keys and send with them, in opposite orders.
func sendAtOnce(s *session.Session) {
	const senders, rounds = 4, 5
	handle := s.DB.Pool()
	failures := make([]error, senders)
	var wg sync.WaitGroup
	for sender := range senders {
		keys := []string{"a", "b", "a"}[sender%2:][:2]
		wg.Go(func() {
			defer suite.FailOnPanic(s)
			for round := 0; round < rounds && failures[sender] == nil; round++ {
				text := fmt.Sprint(sender, " ", round)
				failures[sender] = untilNotBusy(s.Context(), func() error {
					return handle(sender).Backend.(store.Transactor).Atomically(s.Context(), func(ctx context.Context, tx store.Backend) error {
						if err := relay.Send(ctx, tx, keyed(keys[0], text)); err != nil {
							return err
						}
						return relay.Send(ctx, tx, keyed(keys[1], text))
					})
				})
			}
		})
	}
	wg.Wait()
	if err := errors.Join(failures...); err != nil {
		s.Fatalf("send: %v", err)
	}
	byKey := map[string][]string{}
	for _, p := range publishMessages(s) {
		byKey[p.Key()] = append(byKey[p.Key()], string(p.Effect.Payload.Bytes))
	}
	// Both keys have the order of the commits.
	if len(byKey["a"]) != senders*rounds || !slices.Equal(byKey["a"], byKey["b"]) {
		s.Errorf("want %d messages for each key, in the same order; got %q", senders*rounds, byKey)
	}
}

// untilNotBusy repeats a transaction that a slow machine has let wait for too long.
func untilNotBusy(ctx context.Context, transact func() error) error {
	for {
		err := transact()
		if _, isBusy := errors.AsType[*store.BusyError](err); !isBusy || ctx.Err() != nil {
			return err
		}
	}
}

func rejectMessage(s *session.Session) {
	mustSend(s, keyed("a", "1"), keyed("a", "2"))
	c := claimMessages(s)[0]
	id := c.Publications[0].Effect.ID
	reason := "no postcode " + strings.Repeat("x", relay.MaxErrorBytes)
	mustSettle(s, relay.SettleEffects{Lease: c.Lease, Results: []relay.Result{{EffectID: id, Outcome: durable.Rejected, Reason: reason}}})
	mustPublish(s, "a=2")
	found, err := s.Store.ListEffects(s.Context(), relay.ListEffects{Owner: relay.OwnerOfKey("a"), ID: id})
	if err != nil || len(found) != 1 || !strings.HasPrefix(found[0].Error, "no postcode") || len(found[0].Error) > relay.MaxErrorBytes {
		s.Fatalf("the rejected message is %.300s; %v", deep.Text(found), err)
	}
	page, err := s.Store.ListParked(s.Context(), relay.ListParked{})
	if err != nil || len(page.Parked) > 0 || !found[0].ParkedAt.IsZero() {
		s.Errorf("a rejected message counts as parked: %.300s; %v", deep.Text(page), err)
	}
}

func commitToKey(s *session.Session) {
	mustSend(s, keyed("used", "1"))
	for _, owner := range []string{relay.OwnerOfKey("used"), relay.OwnerOfKey("unused")} {
		_, created := s.Store.CreateOwner(s.Context(), durable.CreateOwner{Owner: owner, Mode: durable.Snapshot})
		_, committed := s.Store.CommitOwner(s.Context(), durable.Commit{
			Owner: owner, Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Replace(sample.PayloadOf("state")),
		})
		_, fenced := s.Store.AdvanceFence(s.Context(), durable.AdvanceFence{Owner: owner, Next: true})
		_, closed := s.Store.CloseOwner(s.Context(), durable.EndOwner{Owner: owner, Operator: "ann", Reason: "by mistake"})
		for _, err := range []error{created, committed, fenced, closed} {
			if !errors.Is(err, countersign.ErrRefused) {
				s.Errorf("a request for %q got %v, want a refusal", owner, err)
			}
		}
	}
	s.CommitEffects("used", "orders:of the user's owner")
	mustSend(s, keyed("used", "2"), keyed("unused", "1"))
	if all := publishMessages(s); len(all) != 4 {
		s.Errorf("published %s, want three messages and one effect", deep.Text(all))
	}
}

func pruneMessages(s *session.Session) {
	prune := func() {
		s.DB.Clock.Pass(2 * time.Hour)
		if _, err := retention.PruneAll(s.Context(), s.Store.Backend.(retention.Store), retention.Policy{Effects: time.Hour}, nil); err != nil {
			s.Fatalf("prune: %v", err)
		}
	}
	mustSend(s, keyed("a", "1"), keyed("b", "1"), keyed("", "1"))
	before := mustPublish(s, "=1", "a=1", "b=1")
	mustSend(s, keyed("b", "waits"))
	prune()
	mustHaveOwners(s, 1, before)
	mustSend(s, keyed("a", "1"))
	after := mustPublish(s, "a=1", "b=waits")
	if after[0].ID == before[1].ID {
		s.Errorf("a new message has the id of a pruned one: %s", after[0].ID)
	}
	prune()
	mustHaveOwners(s, 0, before)
}

func eraseMessages(s *session.Session) {
	erase := durable.EndOwner{Owner: relay.OwnerOfKey("a"), Operator: "ann", Reason: "asked for"}
	mustSend(s, keyed("a", "personal"), keyed("b", "stays"))
	_, err := s.Store.EraseOwner(s.Context(), erase)
	if _, ok := errors.AsType[*durable.PendingEffectsError](err); !ok {
		s.Fatalf("erase a key with a pending message: got %v, want a PendingEffectsError", err)
	}
	published := mustPublish(s, "a=personal", "b=stays")
	for range 2 {
		closing, err := s.Store.EraseOwner(s.Context(), erase)
		if err != nil || closing.ErasedBy != "ann" {
			s.Fatalf("erase: %+v, %v", closing, err)
		}
		mustHaveOwners(s, 1, published)
	}
	if s.CanTest(suite.NeedActs) {
		acts, err := s.Store.ListActs(s.Context(), audit.ListActs{})
		if err != nil || !strings.Contains(deep.Text(acts), "asked for") {
			s.Errorf("the audit log lacks the erasure: %s; %v", deep.Text(acts), err)
		}
	}
	mustSend(s, keyed("a", "new"))
	mustPublish(s, "a=new")
}

// named returns a message whose payload is its id.
func named(key, id string) relay.Message {
	return relay.Message{Kind: "orders", Key: key, ID: id, Payload: []byte(id)}
}

func mustResolve(s *session.Session, resolve func(context.Context, relay.ResolveParked) (relay.Settled, error), key, id string) {
	s.Helper()
	if _, err := resolve(s.Context(), relay.ResolveParked{Owner: relay.OwnerOfKey(key), EffectID: id, Operator: "ann"}); err != nil {
		s.Fatalf("retry or skip message %q: %v", id, err)
	}
}

func mustList(s *session.Session, key string, want int) []relay.EffectStatus {
	s.Helper()
	found, err := s.Store.ListEffects(s.Context(), relay.ListEffects{Owner: relay.OwnerOfKey(key)})
	if err != nil || len(found) != want {
		s.Fatalf("the messages are %.300s, want %d; %v", deep.Text(found), want, err)
	}
	return found
}

// holdKey parks the first message of several keys, and ends each hold in another way.
func holdKey(s *session.Session) {
	keys := []string{"by hand", "retried", "skipped"}
	for _, key := range keys {
		mustSend(s, named(key, "1"), named(key, "2"))
	}
	mustSend(s, named("", "1"))
	for _, c := range claimMessages(s) {
		mustSettle(s, relay.SettleEffects{Lease: c.Lease, Failed: "1", Error: "too large", Park: true})
	}
	mustSend(s, named("retried", "3"), named("other", "1"), named("", "2"))
	s.DB.Clock.Pass(time.Hour)
	mustPublish(s, "=2", "other=1")
	if found := mustList(s, "retried", 3); !found[0].HoldsKey || found[1].HeldBy != "1" || found[2].HeldBy != "1" {
		s.Errorf("want the first message to hold the others, got %.600s", deep.Text(found))
	}

	mustResolve(s, s.Store.RetryParked, "retried", "1")
	mustResolve(s, s.Store.SkipParked, "skipped", "1")
	byHand := durable.RecordReceipt{Owner: relay.OwnerOfKey("by hand"), Receipt: sample.Applied("r", "1")}
	if _, err := s.Store.RecordReceipt(s.Context(), byHand); err != nil {
		s.Fatalf("record a receipt: %v", err)
	}
	mustPublish(s, "by hand=2", "retried=1", "retried=2", "retried=3", "skipped=2")
}

// receiveMessages ends messages long after they were sent. Retention counts from their receipts.
func receiveMessages(s *session.Session) {
	mustSend(s, named("a", "1"), named("a", "2"), named("a", "3"))
	s.DB.Clock.Pass(2 * time.Hour)
	results := []relay.Result{{EffectID: "1", Outcome: durable.Applied}, {EffectID: "2", Outcome: durable.Rejected}}
	mustSettle(s, relay.SettleEffects{Lease: claimMessages(s)[0].Lease, Results: results})
	s.Prune(retention.Policy{Effects: time.Hour})
	found := mustList(s, "a", 3)
	for i, want := range results {
		got := found[i].Receipt
		if got == nil || got.ID != want.EffectID || got.Outcome != want.Outcome || !found[i].ReceivedAt.Equal(s.Model.Now()) {
			s.Fatalf("want the receipt %+v of just now, got %.600s", want, deep.Text(found[i]))
		}
	}
	img, err := durable.Recover(s.Context(), s.Store, relay.OwnerOfKey("a"))
	if err != nil || len(img.Receipts) != 2 || len(img.Pending) != 1 {
		s.Errorf("want an owner with two receipts and a pending message, got %.600s; %v", deep.Text(img), err)
	}
	s.DB.Clock.Pass(2 * time.Hour)
	s.Prune(retention.Policy{Effects: time.Hour})
	mustList(s, "a", 1)
}

// longestOrigin has the longest subject and the longest tenant.
func longestOrigin() relay.Origin {
	name := strings.Repeat("/", countersign.MaxIdentityBytes)
	return relay.Origin{Cause: countersign.NewSubject(countersign.PartitionSubject, name, name, name, name, name), Tenant: name, IsKnown: true}
}

// mustHaveOrigins checks the origins of an owner's effects, in the order of their ids.
func mustHaveOrigins(s *session.Session, owner string, want ...relay.Origin) {
	s.Helper()
	found, err := s.Store.ListEffects(s.Context(), relay.ListEffects{Owner: owner})
	if err != nil || len(found) != len(want) {
		s.Fatalf("the effects are %.300s, want %d; %v", deep.Text(found), len(want), err)
	}
	for i, e := range found {
		if e.Origin != want[i] {
			s.Fatalf("effect %q has the origin %.300s, want %.300s", e.Effect.ID, deep.Text(e.Origin), deep.Text(want[i]))
		}
	}
}

func sendWithOrigins(s *session.Session) {
	send := func(id string, cause countersign.Subject, tenant string) {
		m := relay.Message{Kind: "orders", Key: "a", ID: id, Tenant: tenant}
		if err := relay.Send(countersign.WithCause(s.Context(), cause), s.Store.EffectStore, m); err != nil {
			s.Fatalf("send message %s: %v", id, err)
		}
	}
	longest := longestOrigin()
	send("1", longest.Cause, longest.Tenant)
	send("2", "", "")
	send("3", "any\x00text\xff", "")
	send("1", "job/other", "other")
	send("2", "job/other", "other")
	want := []relay.Origin{longest, {IsKnown: true}, {Cause: "any\uFFFDtext\uFFFD", IsKnown: true}}
	mustHaveOrigins(s, relay.OwnerOfKey("a"), want...)

	mustSettle(s, relay.SettleEffects{Lease: claimMessages(s)[0].Lease, Failed: "1", Error: "too large", Park: true})
	page, err := s.Store.ListParked(s.Context(), relay.ListParked{})
	if err != nil || len(page.Parked) != 1 || page.Parked[0].Origin != longest {
		s.Fatalf("the parked messages are %.300s, want the first one with its origin; %v", deep.Text(page), err)
	}
	mustResolve(s, s.Store.SkipParked, "a", "1")
	mustPublish(s, "a=", "a=")
	mustHaveOrigins(s, relay.OwnerOfKey("a"), want...)
}

func commitWithOrigins(s *session.Session) {
	first := relay.Origin{Cause: "message/place/1", Tenant: "eu", IsKnown: true}
	for i, origin := range []relay.Origin{first, {Cause: "job/other", Tenant: "other"}} {
		committed, err := s.Store.CommitOwner(countersign.WithCause(s.Context(), origin.Cause), durable.Commit{
			Owner: "o", Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(sample.PayloadOf("placed")), Tenant: origin.Tenant,
			Effects: []durable.Intent{{ID: "mail", Kind: "orders", Payload: sample.PayloadOf("thanks")}},
		})
		if err != nil || committed.Duplicate != (i > 0) {
			s.Fatalf("commit %d returns %s, and only the second one is a duplicate; %v", i+1, deep.Text(committed), err)
		}
		mustHaveOrigins(s, "o", first)
	}
}
