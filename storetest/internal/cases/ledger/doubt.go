package ledger

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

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
