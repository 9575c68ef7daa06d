package ledger

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// giveUp stores what ack.Once leaves of an exhausted message with an empty sum, or a gate if the handler is empty.
func (l letterTest) giveUp(handler, id string, keepFor time.Duration) {
	l.Helper()
	l.refuse(handler, id, keepFor)
	origin := deadletter.Origin{Key: "orders:" + id, MessageID: id, Delivery: "d", Reason: "no", Handler: handler}
	_, err := l.consumer.KeepLetter(l.Context(), deadletter.Letter{Origin: origin, KeepFor: keepFor})
	l.must("keep a dead letter", err)
}

// refuse is giveUp for a message whose body the broker keeps.
func (l letterTest) refuse(handler, id string, keepFor time.Duration) {
	l.Helper()
	req := ack.AdmitDelivery{Key: "orders:" + id, Delivery: "d", Malformed: "no", Refusal: ack.Exhausted, Terms: ack.Terms{KeepFor: keepFor}}
	if handler != "" {
		req.Fingerprints = []ack.Fingerprint{{Version: deadletter.PayloadVersion}}
	}
	_, err := l.operator.AdmitDelivery(l.Context(), req)
	l.must("refuse a delivery", err)
}

func (l letterTest) decide(action ops.Action, id string) error {
	_, err := ops.Do(l.Context(), l.operator, ops.Decision{Action: action, Subject: letterSubject(id), Operator: "ann", Reason: "fixed"})
	return err
}

func (l letterTest) prune(p retention.Policy) {
	l.Helper()
	_, err := retention.PruneAll(l.Context(), l.operator.Backend.(retention.Store), p, nil)
	l.must("PruneAll", err)
}

// race makes a request several times at once, and returns how often it has reported success.
func (l letterTest) race(what string, request func(n int) (bool, error)) (successes int) {
	l.Helper()
	results := make([]bool, 3)
	errs := make([]error, len(results))
	var racing sync.WaitGroup
	for n := range results {
		racing.Go(func() {
			defer suite.FailOnPanic(l)
			results[n], errs[n] = request(n)
		})
	}
	racing.Wait()
	l.must(what, errors.Join(errs...))
	return len(slices.DeleteFunc(results, func(ok bool) bool { return !ok }))
}

func replayLetters(l letterTest) {
	ctx := l.Context()
	l.giveUp("orders", "replayed", time.Hour)
	l.giveUp("orders", "erased", 0)
	marks := l.race("Replay", func(int) (bool, error) {
		err := l.decide(ops.Replay, "replayed")
		if refusal, ok := errors.AsType[*ops.ReplayError](err); ok && refusal.Why == string(deadletter.Marked) {
			return false, nil
		}
		return true, err
	})
	if marks != 1 {
		l.Fatalf("%d operators have marked one letter", marks)
	}
	l.must("Replay", l.decide(ops.Replay, "erased"))
	l.must("Erase", l.decide(ops.Erase, "erased"))
	l.db.Clock.Pass(2 * time.Hour)
	l.prune(retention.Policy{})
	l.expectListed(ops.Filter{State: "replaying"}, letterSubject("replayed"))

	takes := l.race("TakeMark", func(n int) (bool, error) {
		_, found, err := l.consumer.TakeMark(ctx, deadletter.Taker{Handler: "orders", ID: fmt.Sprint("consumer ", n)})
		return found, err
	})
	if takes != 1 {
		l.Fatalf("%d consumers have taken one mark", takes)
	}
	l.db.Clock.Pass(deadletter.MarkLease + time.Second)
	taken, found, err := l.consumer.TakeMark(ctx, deadletter.Taker{Handler: "orders", ID: "successor"})
	if err != nil || !found || taken.Mark.Takes != 2 {
		l.Fatalf("after the lease: want the second take, got %+v, %v", taken.Mark, err)
	}
	stale := taken.Mark
	stale.Taker = "consumer 0"
	l.must("EndMark", l.consumer.EndMark(ctx, stale, deadletter.Result{Failure: "too late"}))
	l.expectListed(ops.Filter{State: "replaying"}, letterSubject("replayed"))
	l.must("EndMark", l.consumer.EndMark(ctx, taken.Mark, deadletter.Result{Failure: "another bug"}))
	l.expectListed(ops.Filter{State: "replaying"})
	l.prune(retention.Policy{})
	letters, err := ops.ReadDeadLetters(ctx, l.operator, letterSubject("replayed"))
	if err != nil || len(letters) != 1 || letters[0].Reason != "the replay has failed: another bug" {
		l.Errorf("after a failed replay: want the letter with its new error, got %+v, %v", letters, err)
	}
}

func replayInOrder(l letterTest) {
	ctx := l.Context()
	sent := time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)
	keep := func(id, orderKey string, publishedAt time.Time) {
		l.Helper()
		l.db.Clock.Pass(time.Second)
		l.refuse("orders", id, 0)
		origin := deadletter.Origin{
			Key: "orders:" + id, MessageID: id, Delivery: "d", Handler: "orders", OrderKey: orderKey, PublishedAt: publishedAt,
		}
		_, err := l.consumer.KeepLetter(ctx, deadletter.Letter{Origin: origin})
		l.must("keep a dead letter", err)
	}
	keep("a", "ann", sent.Add(time.Second))
	keep("c", "ann", sent)
	keep("b", "ann", sent)
	keep("z", "bob", sent.Add(time.Hour))
	first := deadletter.Taker{Handler: "orders", ID: "first", Worklist: &deadletter.Worklist{}}
	second := deadletter.Taker{Handler: "orders", ID: "second", Worklist: &deadletter.Worklist{}}
	take := func(taker deadletter.Taker, want string) deadletter.Mark {
		l.Helper()
		taken, _, err := l.consumer.TakeMark(ctx, taker)
		if err != nil || taken.MessageID != want {
			l.Fatalf("the %s consumer: want the letter %q, got %q, %v", taker.ID, want, taken.MessageID, err)
		}
		return taken.Mark
	}
	fail := func(m deadletter.Mark) {
		l.Helper()
		l.db.Clock.Pass(time.Second)
		l.must("EndMark", l.consumer.EndMark(ctx, m, deadletter.Result{Failure: "no"}))
	}
	l.must("Replay", l.decide(ops.Replay, "c"))
	fail(take(first, "c")) // that does not make it younger than b

	l.must("Replay", l.decide(ops.Replay, "a"))
	running := take(first, "a")
	for _, id := range []string{"b", "z", "c"} {
		l.must("Replay", l.decide(ops.Replay, id))
	}
	fail(take(second, "z"))
	take(second, "") // the older letters wait for the one that runs
	l.must("ReleaseMark", l.consumer.ReleaseMark(ctx, running))
	l.db.Clock.Pass(deadletter.MarkPoll + time.Second)

	running = take(second, "c")
	take(second, "c") // a request can be repeated
	take(first, "")
	fail(running)
	fail(take(first, "b"))
	fail(take(second, "a"))
	take(first, "")
}

func replayAtGate(l letterTest) {
	ctx := l.Context()
	admit := func(id string, steps ...ack.Step) {
		l.Helper()
		_, err := l.operator.AdmitDelivery(ctx, ack.AdmitDelivery{
			Key: "orders:" + id, Delivery: "d", Owner: "w", Attempt: "a", Fingerprints: []ack.Fingerprint{{Version: 1}}, Steps: steps,
			Terms: ack.Terms{Effect: ack.ExternalWithoutLookup, AttemptLimit: 1, Lease: time.Minute, KeepFor: time.Hour},
		})
		l.must("AdmitDelivery", err)
		l.giveUp("", id, time.Hour)
	}
	admit("closed", ack.Step{Event: ack.Denied, Value: "no"})
	admit("declined", ack.Step{Event: ack.GiveUp, Value: "no"})
	admit("doubtful", ack.Step{Event: ack.ResponseLost}, ack.Step{Event: ack.GiveBack})
	for id, why := range map[string]deadletter.Obstacle{"declined": deadletter.GivenUp, "doubtful": deadletter.InDoubt} {
		err := l.decide(ops.Replay, id)
		if refusal, ok := errors.AsType[*ops.ReplayError](err); !ok || refusal.Why != string(why) {
			l.Errorf("the replay of %q: want the obstacle %s, got %v", id, why, err)
		}
	}
	l.db.Clock.Pass(2 * time.Hour)
	l.prune(retention.Policy{})
	l.expectListed(ops.Filter{State: "dead_letter"}, letterSubject("closed"), letterSubject("doubtful"))

	l.must("Replay", l.decide(ops.Replay, "closed"))
	taken, found, err := l.consumer.TakeMark(ctx, deadletter.Taker{Handler: "orders", ID: "gate", IsGate: true})
	if err != nil || !found || !taken.CanReopen {
		l.Fatalf("want the letter of a record that can be reopened, got %+v, %v", taken, err)
	}
	l.must("EndMark", l.consumer.EndMark(ctx, taken.Mark, deadletter.Result{Failure: "still closed", IsOfGate: true}))
	l.must("Erase", l.decide(ops.Erase, "closed"))
	l.prune(retention.Policy{})
	if r, err := l.operator.GetEvidence(ctx, "orders:closed"); err != nil || r.Key != "" {
		l.Errorf("without its letter: want no record, got %+v, %v", r, err)
	}
}

func handleLettersLater(l letterTest) {
	l.giveUp("orders", "handled", 0)
	l.giveUp("orders", "dead", 0)
	l.refuse("orders", "at:the:broker", 0)
	l.giveUp("", "of a gate", 0)
	l.db.Clock.Pass(time.Second)
	l.answer("handled")
	l.answer("at:the:broker")
	_, err := l.operator.AdmitDelivery(l.Context(), ack.AdmitDelivery{
		Key: "orders:of a gate", Delivery: "e", Owner: "w", Attempt: "a", Fingerprints: []ack.Fingerprint{{Version: 1}},
		Terms: ack.Terms{Effect: ack.Reproducible, Lease: time.Minute, KeepFor: time.Hour},
		Steps: []ack.Step{{Event: ack.Evidenced, Value: "e"}, {Event: ack.LocalCommitted, Value: "r"}, {Event: ack.Acknowledging}},
	})
	l.must("AdmitDelivery", err)
	expectOneLeft := func() {
		l.Helper()
		l.expectListed(ops.Filter{State: "refused"}, letterSubject("dead"))
		l.expectListed(ops.Filter{State: "dead_letter"}, letterSubject("dead"))
	}
	expectOneLeft()
	l.expectListed(ops.Filter{}, letterSubject("dead"))

	l.db.Clock.Pass(2 * time.Hour)
	l.prune(retention.Policy{Answers: time.Hour})
	expectOneLeft()
	l.db.Clock.Pass(deadletter.RefusalShownFor)
	expectOneLeft()
	l.expectListed(ops.Filter{}, letterSubject("dead")) // it can be replayed at any age
	for _, id := range []string{"handled", "at:the:broker", "of a gate"} {
		if err := l.decide(ops.Replay, id); !errors.As(err, new(*ops.UnknownSubjectError)) {
			l.Errorf("pruning has left a record of %q: %v", id, err)
		}
	}
}
