package ledger

import (
	"context"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// ledgerPruningCases test that deleting records never changes how a message ends.
var ledgerPruningCases = []suite.Case{
	{Group: "acknowledgment", Name: "unfinished_records_outlive_their_retention", Needs: []suite.Need{suite.NeedEvidence}, Run: outliveRetention},
	{Group: "acknowledgment", Name: "a_raised_retention_runs_nothing_again", Needs: []suite.Need{suite.NeedEvidence}, Run: raiseEvidenceRetention},
	{Group: "acknowledgment", Name: "an_awaited_receipt_is_not_pruned", Needs: []suite.Need{suite.NeedLedger, suite.NeedOwners, suite.NeedRetention}, Run: keepAwaitedReceipt},
	{Group: "acknowledgment", Name: "erasure_keeps_the_outcome_of_a_handoff", Needs: []suite.Need{suite.NeedLedger, suite.NeedOwners, suite.NeedClosing}, Run: eraseAwaitedReceipt},
}

// pruneAfter lets time pass, and compares the number of records and refused deliveries that are deleted then.
func (g *gateSession) pruneAfter(d time.Duration, want int) {
	g.Helper()
	g.DB.Clock.Pass(d)
	if n, err := g.Store.PruneEvidence(g.Context(), 0); err != nil || n != want {
		g.Errorf("%d records were deleted, want %d; %v", n, want, err)
	}
}

func outliveRetention(t suite.T, h suite.Harness) {
	const long = 48 * time.Hour
	g := newReviewed(t, h)
	committed := 0
	g.contract.CommitLocally = func(context.Context, ack.Record) (string, error) {
		committed++
		return "row", nil
	}
	m := g.message()
	for _, resolution := range []ack.Resolution{{Absent: true}, {Evidence: "charge-1"}} {
		g.deliver(m, timeOut, "given back")
		g.pruneAfter(long, 0)
		resolution.Record = g.expect(0, ack.EffectIndeterminate)
		g.resolve(resolution)
		g.pruneAfter(long, 0)
		page, err := g.Store.ListEvidence(t.Context(), ack.ListEvidence{Overdue: true})
		if isListed := len(page.Records) == 1; err != nil || isListed != resolution.Absent {
			t.Errorf("overdue are %+v; %v", page.Records, err)
		}
	}
	g.deliver(m, g.charge, "acknowledged")
	g.expect(0, ack.Acknowledged)
	if committed != 1 {
		t.Errorf("%d local commits, want 1", committed)
	}
	g.pruneAfter(long, 1)
}

func raiseEvidenceRetention(t suite.T, h suite.Harness) {
	g := newReviewed(t, h)
	first := g.message()
	g.deliver(first, g.charge, "acknowledged")

	// The sender sends it again, by a clock that is ahead. The longer retention counts from that publication.
	g.pruneAfter(20*time.Hour, 0)
	g.contract.Retention.Evidence = 48 * time.Hour
	resent := g.message()
	resent.PublishedAt = resent.PublishedAt.Add(2*time.Hour + time.Nanosecond)
	g.deliver(resent, g.charge, "acknowledged")
	g.pruneAfter(49*time.Hour, 0)
	g.pruneAfter(2*time.Hour, 1)

	// Publications that were pruned stay refused. A fresh one is new, and pruning it raises the watermark.
	g.restartStore()
	g.contract.Retention.Evidence = 0
	g.deliver(first, g.charge, "rejected")
	g.deliver(resent, g.charge, "rejected")
	g.expect(1, "")
	g.contract.Retention.Evidence = 24 * time.Hour
	fresh := g.message()
	g.deliver(fresh, g.charge, "acknowledged")
	g.pruneAfter(25*time.Hour, 1)
	g.contract.Retention.Evidence = 0
	g.deliver(fresh, g.charge, "rejected")
	g.expect(2, "")

	g.contract.OperationScope = "shop/parcels" // nothing was pruned there
	g.deliver(first, g.charge, "acknowledged")
}

func keepAwaitedReceipt(t suite.T, h suite.Harness) {
	g := newHandedOver(t, h, durable.Applied)
	prune := func(want int) {
		t.Helper()
		pruned, err := retention.PruneAll(t.Context(), g.Store.Backend.(retention.Store), retention.Policy{Effects: time.Hour}, nil)
		if err != nil || pruned.Effects != want {
			t.Fatalf("%d effects were deleted, want %d; %v", pruned.Effects, want, err)
		}
	}
	g.DB.Clock.Pass(48 * time.Hour)
	prune(0)
	g.deliver(g.message(), g.charge, "acknowledged")
	g.expect(0, ack.Acknowledged)
	prune(1)
}

func eraseAwaitedReceipt(t suite.T, h suite.Harness) {
	for outcome, told := range map[durable.Outcome]string{durable.Applied: "acknowledged", durable.Rejected: "rejected"} {
		g := newHandedOver(t, h, outcome)
		if _, err := g.Store.EraseOwner(t.Context(), durable.EndOwner{Owner: "order-1", Operator: "ann", Reason: "asked"}); err != nil {
			t.Fatalf("erase: %v", err)
		}
		g.deliver(g.message(), timeOut, told)
	}
}
