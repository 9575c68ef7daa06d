package ledger

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

var (
	gateNeeds = []suite.Need{suite.NeedLedger}
	// placingNeeds are those of a handler that commits an order together with its evidence.
	placingNeeds = []suite.Need{suite.NeedLedger, suite.NeedOwners, suite.NeedTransactions}
)

// AcknowledgmentCases test failures between the delivery of a message and its acknowledgment. The case simulates the broker, and a
// gate handles its deliveries. Only dieAfterPublication tests a relay instead.
var AcknowledgmentCases = slices.Concat([]suite.Case{
	{Group: "acknowledgment", Name: "kill_the_worker_after_local_commit_but_before_acknowledgment", Needs: placingNeeds, Run: dieBeforeAck},
	{Group: "acknowledgment", Name: "kill_the_worker_after_durable_pending_intent_but_before_effect_attempt", Needs: placingNeeds, Run: dieAfterIntent},
	{Group: "acknowledgment", Name: "lose_the_provider_response_after_the_external_effect_commits", Needs: gateNeeds, Run: loseResponse},
	{Group: "acknowledgment", Name: "expire_the_lease_while_the_first_worker_is_still_running", Needs: placingNeeds, Run: overtakeWorker},
	{Group: "acknowledgment", Name: "deliver_the_same_key_with_a_changed_payload", Needs: gateNeeds, Run: changePayload},
	{Group: "acknowledgment", Name: "fail_the_broker_acknowledgment_after_effect_confirmation", Needs: gateNeeds, Run: failAck},
	{Group: "acknowledgment", Name: "publish_an_outbox_item_then_crash_before_marking_it_sent", Needs: []suite.Need{suite.NeedOwners, suite.NeedOutbox}, Run: dieAfterPublication},
	{Group: "acknowledgment", Name: "let_the_deduplication_record_expire_before_a_delayed_redelivery", Needs: []suite.Need{suite.NeedEvidence}, Run: expireEvidence},
	{Group: "acknowledgment", Name: "exhaust_lease_extensions_during_a_slow_effect", Needs: gateNeeds, Run: exhaustLease},
	{Group: "acknowledgment", Name: "return_a_successful_handler_result_without_durable_evidence", Needs: gateNeeds, Run: proveNothing},
	{Group: "acknowledgment", Name: "make_the_evidence_store_unavailable_after_an_effect_attempt", Needs: gateNeeds, Run: loseLedger},
	{Group: "acknowledgment", Name: "send_malformed_or_unsupported_message_versions", Needs: gateNeeds, Run: sendPoison},
	{Group: "acknowledgment", Name: "replay_a_terminally_failed_item", Needs: gateNeeds, Run: replayFailed},
	{Group: "acknowledgment", Name: "redeliver_after_successful_acknowledgment_evidence", Needs: gateNeeds, Run: deliverAgain},
}, doubtCases, ledgerPruningCases)

// A gateSession is a session with a simulated broker. It counts the effects of the broker's messages.
type gateSession struct {
	*session.Session
	contract ack.Contract
	mu       sync.Mutex
	effects  int
	onAck    func() error // instead of an acknowledgment
}

func newGated(t suite.T, h suite.Harness, effect ack.EffectShape) *gateSession {
	g := &gateSession{Session: session.New(t, h), contract: ack.Contract{
		Version: 1, OperationScope: "shop/orders", RequiredEffect: "the order is placed once", Effect: effect, EvidenceSource: "the test", Confirms: true,
		Retry: ack.RetryPolicy{AttemptLimit: 5}, Retention: ack.Retention{Redelivery: 24 * time.Hour, Evidence: 24 * time.Hour},
	}}
	return g
}

// A testDelivery is a source with a single delivery. It records how the gate has answered.
type testDelivery struct {
	g    *gateSession
	m    ack.Message
	told string // "acknowledged", "given back", "rejected", or nothing
	gone bool
}

func (d *testDelivery) Confirms() bool { return true }

// Receive returns the message, and then says that there is nothing more. So a gate ends when it has handled the message.
func (d *testDelivery) Receive(context.Context) (ack.Delivery, error) {
	if d.gone {
		return nil, store.ErrClosed
	}
	d.gone = true
	return d, nil
}

func (d *testDelivery) Message() ack.Message { return d.m }

func (d *testDelivery) Ack(context.Context) (bool, error) {
	if d.g.onAck != nil {
		return false, d.g.onAck()
	}
	d.told += "acknowledged"
	return true, nil
}

func (d *testDelivery) Nack(context.Context, string, time.Duration) error {
	d.told += "given back"
	return nil
}

func (d *testDelivery) Extend(context.Context) error { return nil }

func (d *testDelivery) Reject(context.Context, string) error {
	d.told += "rejected"
	return nil
}

func (g *gateSession) message() ack.Message {
	return ack.Message{
		ID: "delivery", Key: "order-1", Payload: []byte("a book"), ReceiveCount: 1, PublishedAt: g.DB.Clock.Now(),
		Keeper: g.LetterKeeper(),
	}
}

// deliver lets a gate handle a message, and compares what it tells the broker.
func (g *gateSession) deliver(m ack.Message, handle ack.Handler, want string) {
	g.Helper()
	told := g.runGate(m, handle)
	if told != want {
		g.Errorf("the broker was told %q, want %q", told, want)
	}
}

// runGate lets a gate handle a message, and returns what it tells the broker.
func (g *gateSession) runGate(m ack.Message, handle ack.Handler) (told string) {
	g.Helper()
	gate, err := ack.NewGate(session.GuardLedger(g, g.Store.EvidenceLedger), g.contract, ack.Options{})
	if err != nil {
		g.Fatalf("new gate: %v", err)
	}
	d := &testDelivery{g: g, m: m}
	var calls atomic.Int64
	bounded := func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
		if calls.Add(1) == 100 {
			g.Errorf("one delivery is handled again and again: the ledger accepts its evidence, and does not keep it")
			<-g.Context().Done() // the gate gives up a handler that does not return
		}
		return handle(ctx, a)
	}
	if err := gate.Run(g.Context(), d, bounded); !errors.Is(err, countersign.ErrClosed) {
		g.Errorf("the gate has ended with %v, after it told the broker %q", err, d.told)
	}
	return d.told
}

// expect compares the number of effects and the state of the record.
func (g *gateSession) expect(effects int, state ack.State) ack.Record {
	g.Helper()
	r, err := g.Store.GetEvidence(g.Context(), "shop/orders:order-1")
	g.mu.Lock()
	defer g.mu.Unlock()
	if err != nil || r.State != state || g.effects != effects {
		g.Errorf("there are %d effects and the record %+v; want %d and the state %s; %v", g.effects, r, effects, state, err)
	}
	return r
}

// restartStore closes the store as the end of a process does, and opens it as another one.
func (g *gateSession) restartStore() {
	if err := g.DB.Close(); err != nil {
		g.Errorf("close: %v", err)
	}
	g.Store = g.DB.Handle()
}

// transactor gives the transactions of any backend to [ack.Atomic].
type transactor struct{ store.Transactor }

func (t transactor) InTx(ctx context.Context, body func(ctx context.Context, tx store.Backend) error) error {
	return t.Atomically(ctx, body)
}

// place returns a handler that commits an order together with its evidence.
func (g *gateSession) place(e ack.Evidence) ack.Handler {
	hd := g.Store
	return ack.Atomic(transactor{hd.Backend.(store.Transactor)}, func(ctx context.Context, tx store.Backend, a *ack.Attempt) (ack.Evidence, error) {
		c := durable.Commit{Owner: a.Key, Create: true, Inbox: durable.Inbox{ID: fmt.Sprint(a.Number)}, State: durable.Append(sample.PayloadOf("placed")), Effects: []durable.Intent{{ID: "mail", Payload: sample.PayloadOf("mail")}}}
		_, err := tx.CommitOwner(ctx, c)
		return e, err
	})
}

// countPlaced sets the number of effects to the number of orders that were placed.
func (g *gateSession) countPlaced() {
	g.Helper()
	records, err := g.Store.ReadHistory(g.Context(), durable.ReadHistory{Owner: "order-1"})
	if err != nil {
		g.Errorf("read the history: %v", err)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.effects = len(records)
}

// charge is an external effect.
func (g *gateSession) charge(context.Context, *ack.Attempt) (ack.Evidence, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.effects++
	return ack.Evidence{ID: "charge-1"}, nil
}

func dieBeforeAck(t suite.T, h suite.Harness) {
	g := newGated(t, h, ack.LocalAtomic)
	g.onAck = func() error { g.restartStore(); return errors.New("the process is gone") }
	g.deliver(g.message(), g.place(ack.Evidence{ID: "order-1@1"}), "")
	g.onAck = nil
	g.deliver(g.message(), g.place(ack.Evidence{ID: "order-1@1"}), "acknowledged")
	g.countPlaced()
	g.expect(1, ack.AcknowledgmentPending)
	g.DB.Clock.Pass(time.Hour)
	g.deliver(g.message(), g.place(ack.Evidence{ID: "order-1@1"}), "acknowledged")
	g.expect(1, ack.Acknowledged)
}

// storeIntent delivers a message until its effect waits for a relay. It reports whether the handler's
// transaction has ended within the lease.
func (g *gateSession) storeIntent(lease time.Duration) (isInTime bool) {
	g.contract.Lookup = func(ctx context.Context, r ack.Record) (ack.Finding, error) {
		return ack.LookUpEffect(g.Store.Store)(ctx, r)
	}
	handoff := ack.Evidence{Handoff: ack.EffectID("order-1", "mail")}
	placeOnClosed := g.place(handoff)
	g.deliver(g.message(), func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
		g.restartStore()
		return placeOnClosed(ctx, a)
	}, "")
	g.expect(0, ack.Reserved)
	g.DB.Clock.Pass(time.Hour)

	usual := g.contract.Lease.Length
	g.contract.Lease.Length = lease
	defer func() { g.contract.Lease.Length = usual }()
	var inTime atomic.Bool
	told := g.runGate(g.message(), func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
		evidence, err := g.place(handoff)(ctx, a)
		inTime.Store(ctx.Err() == nil)
		return evidence, err
	})
	if inTime.Load() && told != "given back" {
		g.Errorf("the broker was told %q before the effect was published", told)
	}
	return inTime.Load()
}

func dieAfterIntent(t suite.T, h suite.Harness) {
	// The gate waits for the relay until the lease has ended, so take the shortest that is enough for this store.
	var g *gateSession
	for _, lease := range []time.Duration{time.Second, 8 * time.Second, time.Minute} {
		g = newGated(t, h, ack.LocalWithOutbox)
		isInTime := g.storeIntent(lease)
		if isInTime || t.Failed() {
			break
		}
	}
	g.countPlaced()
	g.expect(1, ack.PendingEffect)
	g.restartStore()
	if _, err := g.Store.RecordReceipt(t.Context(), durable.RecordReceipt{Owner: "order-1", Receipt: durable.TerminalReceipt{ID: "mail", EffectID: "mail", Outcome: durable.Applied, Payload: sample.PayloadOf("")}}); err != nil {
		t.Fatalf("publish: %v", err)
	}
	g.deliver(g.message(), g.place(ack.Evidence{Handoff: "again"}), "acknowledged")
	g.countPlaced()
	g.expect(1, ack.Acknowledged)
}

func loseResponse(t suite.T, h suite.Harness) {
	g := newGated(t, h, ack.ExternalWithKey)
	known := false
	g.contract.Lookup = func(context.Context, ack.Record) (ack.Finding, error) {
		if !known {
			return ack.Finding{}, errors.New("the provider can't be reached")
		}
		return ack.Finding{Evidence: "charge-1"}, nil
	}
	charge := func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
		_, _ = g.charge(ctx, a)
		return ack.Evidence{}, errors.New("timeout")
	}
	for range 2 {
		g.deliver(g.message(), charge, "given back")
		g.expect(1, ack.EffectIndeterminate)
	}
	known = true
	g.deliver(g.message(), charge, "acknowledged")
	g.expect(1, ack.Acknowledged)
}

func overtakeWorker(t suite.T, h suite.Harness) {
	g := newGated(t, h, ack.LocalAtomic)
	m := g.message()
	m.ReceiveCount = 2 // else the effect commits together with its reservation
	slow := g.place(ack.Evidence{ID: "slow"})
	g.deliver(m, func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
		g.deliver(m, slow, "given back") // somebody has it
		g.DB.Clock.Pass(time.Hour)
		g.deliver(m, g.place(ack.Evidence{ID: "fast"}), "acknowledged")
		return slow(ctx, a)
	}, "")
	g.countPlaced()
	if r := g.expect(1, ack.Acknowledged); r.Evidence != "fast" || r.LeasesLost != 1 {
		t.Errorf("a late worker has changed %+v", r)
	}
}

func changePayload(t suite.T, h suite.Harness) {
	g := newGated(t, h, ack.ExternalWithoutLookup)
	g.contract.Reviewer = "ann"
	g.deliver(g.message(), g.charge, "acknowledged")
	other := g.message()
	other.ID, other.Payload = "other", []byte("two books")
	g.deliver(other, g.charge, "rejected")
	if r := g.expect(1, ack.Acknowledged); r.Conflicts != 1 || r.Delivery != "delivery" {
		t.Errorf("after a conflict: %+v", r)
	}
	g.expectRefused("other", ack.Conflict)
}

func (g *gateSession) expectRefused(delivery string, why ack.Refusal) {
	g.Helper()
	if !g.CanTest(suite.NeedLedgerOperations) {
		return
	}
	page, err := g.Store.ListRefusedDeliveries(g.Context(), ack.ListRefusedDeliveries{})
	if err != nil || len(page.Deliveries) != 1 || page.Deliveries[0].Delivery != delivery || page.Deliveries[0].Refusal != why || page.Deliveries[0].Count != 1 {
		g.Errorf("refused are %+v, want %s because of %s; %v", page.Deliveries, delivery, why, err)
	}
}

func failAck(t suite.T, h suite.Harness) {
	g := newGated(t, h, ack.ExternalWithoutLookup)
	g.contract.Reviewer = "ann"
	g.onAck = func() error { return errors.New("the broker can't be reached") }
	g.deliver(g.message(), g.charge, "")
	g.expect(1, ack.AcknowledgmentPending)
	g.onAck = nil
	g.deliver(g.message(), g.charge, "acknowledged")
	g.expect(1, ack.Acknowledged)
}

func dieAfterPublication(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.CommitEffects("order-1", "mail")
	published := map[string]int{}
	publish := relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
		published[p.ID]++
		if err := s.DB.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
		return nil
	})
	asked := 0
	o := relay.Options{Lease: relay.MaxLease, Lookup: func(_ context.Context, p relay.Publication) (durable.Outcome, error) {
		asked++
		if published[p.ID] == 0 {
			return "", nil
		}
		return durable.Applied, s.DB.Close() // or the relay would not end
	}}
	if err := relay.New(session.GuardOutbox(t, s.Store.EffectStore), publish, o).Run(t.Context()); !errors.Is(err, countersign.ErrClosed) {
		t.Errorf("relay: %v", err)
	}
	s.DB.Clock.Pass(time.Hour)
	s.Store = s.DB.Handle()
	if err := relay.New(session.GuardOutbox(t, s.Store.EffectStore), publish, o).Run(t.Context()); !errors.Is(err, countersign.ErrClosed) || len(published) != 1 || asked != 1 {
		t.Errorf("after %d look-ups, published were %v; %v", asked, published, err)
	}
}

func expireEvidence(t suite.T, h suite.Harness) {
	g := newGated(t, h, ack.ExternalWithoutLookup)
	g.contract.Reviewer = "ann"
	old := g.message()
	g.deliver(old, g.charge, "acknowledged")
	g.DB.Clock.Pass(26 * time.Hour)
	if n, err := g.Store.PruneEvidence(t.Context(), 0); err != nil || n != 1 {
		t.Errorf("%d records were deleted; %v", n, err)
	}
	g.deliver(old, g.charge, "rejected")
	g.expect(1, "")
	g.expectRefused("delivery", ack.RetentionGap)
}

func exhaustLease(t suite.T, h suite.Harness) {
	// A gate counts its lease on the real clock. If the machine pauses for longer than the lease, the
	// attempt proves nothing. So only the failure with the longest lease counts.
	for length := 300 * time.Millisecond; ; length *= 4 {
		g := newGated(t, h, ack.ExternalWithoutLookup)
		verdict := suite.Case{Run: func(t suite.T, _ suite.Harness) {
			g.T = t
			if g.outlastLease(length).Renewals == 0 {
				t.Errorf("the reservation was never extended")
			}
		}}.Try(t.Context(), h)
		if !verdict.Failed() {
			return
		}
		if 4*length > suite.Patience(t) {
			t.Fatalf("with a lease of %v: %s", length, strings.Join(verdict.Failures, "\n"))
		}
	}
}

// outlastLease returns the record of a handler that reports progress until its time is over.
func (g *gateSession) outlastLease(length time.Duration) ack.Record {
	g.contract.Reviewer = "ann"
	g.contract.Lease = ack.LeasePolicy{Length: length, Extend: true, Cap: length * 5 / 3}
	g.deliver(g.message(), func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
		for g.effects++; ctx.Err() == nil; time.Sleep(time.Millisecond) {
			a.Progress()
		}
		return ack.Evidence{}, context.Cause(ctx)
	}, "given back")
	return g.expect(1, ack.EffectIndeterminate)
}

func proveNothing(t suite.T, h suite.Harness) {
	g := newGated(t, h, ack.ExternalWithoutLookup)
	g.contract.Reviewer = "ann"
	g.deliver(g.message(), func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
		_, err := g.charge(ctx, a)
		return ack.Evidence{}, err
	}, "given back")
	g.expect(1, ack.EffectIndeterminate)
}

func loseLedger(t suite.T, h suite.Harness) {
	g := newGated(t, h, ack.ExternalWithoutLookup)
	g.contract.Reviewer = "ann"
	g.deliver(g.message(), func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
		g.restartStore()
		return g.charge(ctx, a)
	}, "")
	g.DB.Clock.Pass(time.Hour)
	g.deliver(g.message(), g.charge, "given back")
	g.expect(1, ack.EffectIndeterminate)
}

func sendPoison(t suite.T, h suite.Harness) {
	g := newGated(t, h, ack.ExternalWithoutLookup)
	g.contract.Reviewer, g.contract.SchemaVersions = "ann", []uint32{1, 2}
	m := g.message()
	m.SchemaVersion = 3
	g.deliver(m, g.charge, "rejected")
	g.expect(0, "")
	g.expectRefused("delivery", ack.Malformed)
}

func replayFailed(t suite.T, h suite.Harness) {
	g := newGated(t, h, ack.ExternalWithoutLookup)
	g.contract.Reviewer = "ann"
	dead := 0
	g.contract.DeadLetter = func(context.Context, ack.Message, string) (string, error) {
		dead++
		return "letter-1", nil
	}
	g.deliver(g.message(), func(context.Context, *ack.Attempt) (ack.Evidence, error) {
		return ack.Evidence{}, ack.Never(errors.New("the card is stolen"))
	}, "rejected")
	g.deliver(g.message(), g.charge, "rejected")
	if r := g.expect(0, ack.TerminalFailure); r.Evidence != "letter-1" || dead != 1 {
		t.Errorf("%d dead letters, and the record %+v", dead, r)
	}
}

func deliverAgain(t suite.T, h suite.Harness) {
	g := newGated(t, h, ack.ExternalWithoutLookup)
	g.contract.Reviewer = "ann"
	for range 3 {
		g.deliver(g.message(), g.charge, "acknowledged")
	}
	if r := g.expect(1, ack.Acknowledged); r.Anomalies != 2 || r.Deliveries != 3 {
		t.Errorf("after three deliveries: %+v", r)
	}
}

// doubtCases test that only evidence ends the doubt about an effect, and that no local transaction commits twice.
var doubtCases = []suite.Case{
	{Group: "acknowledgment", Name: "a_refused_repetition_keeps_the_doubt_and_the_key", Needs: gateNeeds, Run: refuseRepetition},
	{Group: "acknowledgment", Name: "a_rejected_handoff_is_not_committed_again", Needs: []suite.Need{suite.NeedLedger, suite.NeedOwners}, Run: rejectHandoff},
	{Group: "acknowledgment", Name: "the_reconciler_takes_the_calls_of_dead_workers", Needs: gateNeeds, Run: reconcileDeadWorkers},
	{Group: "acknowledgment", Name: "an_operator_grants_one_more_attempt", Needs: gateNeeds, Run: grantOneAttempt},
	{Group: "acknowledgment", Name: "a_lost_call_is_looked_up_and_then_repeated", Needs: gateNeeds, Run: lookUpAndRepeat},
	{Group: "acknowledgment", Name: "an_operator_reopens_an_exhausted_record", Needs: gateNeeds, Run: reopenRecord},
}

// newReviewed returns a session whose lost calls only a person can settle.
func newReviewed(t suite.T, h suite.Harness) *gateSession {
	g := newGated(t, h, ack.ExternalWithoutLookup)
	g.contract.Reviewer = "ann"
	return g
}

func timeOut(context.Context, *ack.Attempt) (ack.Evidence, error) {
	return ack.Evidence{}, errors.New("timeout")
}

func (g *gateSession) resolve(r ack.Resolution) {
	g.Helper()
	r.Operator = "ann"
	if _, err := ack.Resolve(g.Context(), g.Store, r); err != nil {
		g.Fatalf("resolve: %v", err)
	}
}

func (g *gateSession) reconcile(want ack.Reconciled) {
	g.Helper()
	gate, err := ack.NewGate(session.GuardLedger(g, g.Store.EvidenceLedger), g.contract, ack.Options{})
	if err != nil {
		g.Fatalf("new gate: %v", err)
	}
	if got, err := gate.Reconcile(g.Context()); err != nil || got != want {
		g.Errorf("reconciled %+v, want %+v; %v", got, want, err)
	}
}

// admitAndDie leaves the record of a worker that has begun an attempt, recorded some steps, and died.
func (g *gateSession) admitAndDie(steps ...ack.Step) {
	g.Helper()
	req := sample.Admission("shop/orders:order-1", 1, string(g.message().Payload))
	req.Terms.Effect = g.contract.Effect
	req.Owner = "dead"
	req.Attempt = "dead"
	req.Steps = steps
	if _, err := g.Store.AdmitDelivery(g.Context(), req); err != nil {
		g.Fatalf("admit: %v", err)
	}
}

// newHandedOver returns a session whose record waits for an effect. The effect has a receipt, with an id of its own.
func newHandedOver(t suite.T, h suite.Harness, outcome durable.Outcome) *gateSession {
	g := newGated(t, h, ack.LocalWithOutbox)
	g.contract.Lookup = ack.LookUpEffect(g.Store.Store)
	g.CommitEffects("order-1", "mail")
	g.admitAndDie(ack.Step{Event: ack.Intent, Value: ack.EffectID("order-1", "mail")})
	receipt := durable.TerminalReceipt{ID: "receipt-1", EffectID: "mail", Outcome: outcome, Payload: sample.PayloadOf("")}
	if _, err := g.Store.RecordReceipt(t.Context(), durable.RecordReceipt{Owner: "order-1", Receipt: receipt}); err != nil {
		t.Fatalf("record the receipt: %v", err)
	}
	g.DB.Clock.Pass(time.Hour)
	return g
}

func refuseRepetition(t suite.T, h suite.Harness) {
	g := newGated(t, h, ack.ExternalWithKey)
	g.contract.Retry = ack.RetryPolicy{AttemptLimit: 4, RepeatLost: true}
	g.contract.Retention.ProviderWindow = 24 * time.Hour
	keys := map[string]int{}
	failure := errors.New("failed")
	for _, err := range []error{failure, ack.NotDone(failure), ack.Never(failure), ack.NotDone(failure)} {
		g.deliver(g.message(), func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
			keys[a.ProviderKey]++
			return ack.Evidence{}, err
		}, "given back")
	}
	if r := g.expect(0, ack.EffectIndeterminate); keys[r.ProviderKey] != 4 {
		t.Errorf("the calls had the keys %v, want one key four times", keys)
	}
}

func rejectHandoff(t suite.T, h suite.Harness) {
	for _, byReconciler := range []bool{false, true} {
		g := newHandedOver(t, h, durable.Rejected)
		if byReconciler {
			g.reconcile(ack.Reconciled{Absent: 1})
			g.expect(0, ack.TerminalFailure)
		}
		for range 2 {
			g.deliver(g.message(), g.charge, "rejected")
		}
		g.expect(0, ack.TerminalFailure)
	}
}

func reconcileDeadWorkers(t suite.T, h suite.Harness) {
	g := newGated(t, h, ack.ExternalWithKey)
	var finding ack.Finding
	g.contract.Lookup = func(context.Context, ack.Record) (ack.Finding, error) { return finding, nil }
	g.admitAndDie()
	g.reconcile(ack.Reconciled{})
	g.DB.Clock.Pass(sample.LedgerTerms.Lease)
	g.reconcile(ack.Reconciled{Unknown: 1})
	g.expect(0, ack.Reserved) // a delivery can still repeat the call
	g.DB.Clock.Pass(sample.LedgerTerms.ProviderWindow)
	g.reconcile(ack.Reconciled{Unknown: 1})
	g.expect(0, ack.EffectIndeterminate)
	finding.Evidence = "charge-1"
	g.reconcile(ack.Reconciled{Found: 1})
	g.deliver(g.message(), g.charge, "acknowledged")
	g.expect(0, ack.Acknowledged)
}

func grantOneAttempt(t suite.T, h suite.Harness) {
	g := newGated(t, h, ack.ExternalWithKey)
	var finding ack.Finding
	g.contract.Lookup = func(context.Context, ack.Record) (ack.Finding, error) { return finding, nil }
	g.contract.Retry.AttemptLimit = 1
	for range 2 {
		g.deliver(g.message(), timeOut, "given back")
		g.resolve(ack.Resolution{Record: g.expect(0, ack.EffectIndeterminate), Absent: true})
	}
	finding.Absent = true // a look-up grants nothing
	g.deliver(g.message(), timeOut, "given back")
	g.deliver(g.message(), g.charge, "rejected")
	if r := g.expect(0, ack.TerminalFailure); r.Attempts != 3 {
		t.Errorf("%d attempts, want one and two that were granted", r.Attempts)
	}
}

func lookUpAndRepeat(t suite.T, h suite.Harness) {
	g := newGated(t, h, ack.ExternalWithKey)
	g.contract.Retry.RepeatLost = true
	g.contract.Retention.ProviderWindow = 24 * time.Hour
	var finding ack.Finding
	g.contract.Lookup = func(context.Context, ack.Record) (ack.Finding, error) { return finding, nil }
	keys := map[string]int{}
	loseAnswer := func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
		if keys[a.ProviderKey]++; keys[a.ProviderKey] == 2 {
			finding.Evidence = "charge-1"
		}
		return timeOut(ctx, a)
	}
	g.deliver(g.message(), loseAnswer, "given back")
	g.deliver(g.message(), loseAnswer, "acknowledged")
	if r := g.expect(0, ack.Acknowledged); keys[r.ProviderKey] != 2 {
		t.Errorf("the calls had the keys %v, want one key twice", keys)
	}
}

func reopenRecord(t suite.T, h suite.Harness) {
	g := newGated(t, h, ack.ExternalWithKey)
	g.contract.Retry = ack.RetryPolicy{AttemptLimit: 2, RepeatLost: true}
	g.contract.Retention.ProviderWindow = 24 * time.Hour
	keys := map[string]bool{}
	deny := func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
		keys[a.ProviderKey] = true
		return ack.Evidence{}, ack.NotDone(errors.New("the provider is down"))
	}
	for range 2 {
		g.deliver(g.message(), deny, "given back")
		g.deliver(g.message(), deny, "rejected")
		g.deliver(g.message(), g.charge, "rejected") // a delivery reopens nothing
		exhausted := g.expect(0, ack.TerminalFailure)
		g.resolve(ack.Resolution{Record: exhausted, Reopen: true})
		if r := g.expect(0, ack.Reserved); r.Denials != exhausted.Denials || r.FencingVersion < exhausted.FencingVersion {
			t.Errorf("the reopened record is %+v, want the denials and the fence of %+v", r, exhausted)
		}
	}
	g.deliver(g.message(), g.charge, "acknowledged")
	g.expect(1, ack.Acknowledged)
	if len(keys) != 4 {
		t.Errorf("the denied calls had the keys %v, want four", keys)
	}
}
