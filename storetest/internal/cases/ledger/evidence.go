package ledger

import (
	"cmp"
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
	ackrules "github.com/countersign/countersign/ack/rules"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/transitions"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// EvidenceCases send the requests of the ledger, without a gate.
var EvidenceCases = []suite.Case{
	{Group: "evidence", Name: "records_follow_the_rules", Needs: []suite.Need{suite.NeedLedger}, Run: followEvidence},
	{Group: "evidence", Name: "messages_have_one_worker_at_a_time", Needs: []suite.Need{suite.NeedLedger}, Run: reserveAtOnce},
	{Group: "evidence", Name: "evidence_commits_with_its_transaction", Needs: []suite.Need{suite.NeedLedger, suite.NeedTransactions}, Run: proveInTransactions},
	{Group: "evidence", Name: "old_records_are_deleted", Needs: []suite.Need{suite.NeedEvidence}, Run: pruneEvidence},
	{Group: "evidence", Name: "malformed_requests_are_refused", Needs: []suite.Need{suite.NeedLedger}, Run: refuseEvidence},
}

// followEvidence makes random requests, and compares every record with what the rules say.
func followEvidence(t suite.T, h suite.Harness) {
	steps := 20 * h.LimitRounds(25)
	g := suite.NewRand(suite.NewSeed(t), 0)
	s := session.New(t, h)
	known := map[string]*ack.Record{}
	var last any
	for step := range steps {
		key := fmt.Sprint("message ", g.IntN(3))
		r := ack.Record{}
		if known[key] != nil {
			r = *known[key]
		}
		var req any
		if g.IntN(4) == 0 {
			a := sample.Admission(key, 1, fmt.Sprint("content ", g.IntN(5)/4))
			a.Terms.Effect = []ack.EffectShape{ack.LocalAtomic, ack.ExternalWithKey, ack.ExternalWithoutLookup}[g.IntN(3)]
			a.Terms.HandoffIsComplete = g.IntN(2) == 0
			a.PublishedAt = s.Model.Now().Add(-time.Duration(g.IntN(25)) * time.Hour)
			if g.IntN(2) == 0 {
				a.Owner, a.Attempt = fmt.Sprint("w", g.IntN(3)), "a"
				if g.IntN(3) == 0 {
					a.Steps = []ack.Step{{Event: []ack.Event{ack.Evidenced, ack.Found}[g.IntN(2)], Value: "e"}}
				}
			}
			req = a
		} else {
			e := ack.RecordEvidence{Key: key, Owner: cmp.Or(r.Owner, "w1"), FencingVersion: r.FencingVersion}
			for range 1 + g.IntN(3) {
				all := transitions.All()
				event := all[g.IntN(len(all))].Event
				if event != ack.Admit {
					e.Steps = append(e.Steps, ack.Step{Event: event, Value: fmt.Sprint("value ", g.IntN(2)), ProviderKey: "k"})
				}
			}
			if len(e.Steps) == 0 {
				continue
			}
			if g.IntN(10) == 0 {
				e.FencingVersion++
			}
			if g.IntN(10) == 0 {
				e.Operator, e.Reason = "ann", "seen"
			}
			req = e
		}
		if g.IntN(8) == 0 && last != nil {
			req = last // it is repeated after an unknown outcome
		}
		req = withRequestID(req, step)
		last = req
		want, wantErr, refused := ackRecord(known, req, s.Model.Now())
		a := session.Ask(t.Context(), s.Store, req)
		got := ack.Record{}
		switch v := a.Value.(type) {
		case ack.Admitted:
			if got = v.Record; v.Refused != refused {
				t.Fatalf("%s: refused because of %q, want %q", model.Describe(req), v.Refused, refused)
			}
		case ack.Recorded:
			got = v.Record
		}
		if fmt.Sprint(a.Err) != fmt.Sprint(wantErr) || a.Err == nil && deep.Text(got) != deep.Text(want) {
			t.Fatalf("%s: got %v\n%s", model.Describe(req), a.Err, deep.Diff(want, got))
		}
		if g.IntN(3) == 0 {
			s.DB.Clock.Pass([]time.Duration{time.Second, time.Minute, time.Hour}[g.IntN(3)])
		}
	}
	compareEvidence(s, known)
	t.Logf("ran %d steps", steps)
}

// withRequestID gives a request an id, unless it has one.
func withRequestID(req any, n int) any {
	id := fmt.Sprint("request ", n)
	switch r := req.(type) {
	case ack.AdmitDelivery:
		r.Request = cmp.Or(r.Request, id)
		return r
	case ack.RecordEvidence:
		r.Request = cmp.Or(r.Request, id)
		return r
	}
	return req
}

// ackRecord applies a request to what is known.
func ackRecord(known map[string]*ack.Record, req any, now time.Time) (r ack.Record, err error, refused ack.Refusal) { //nolint:revive,staticcheck // the order in which they are compared
	key := ""
	switch req := req.(type) {
	case ack.AdmitDelivery:
		key = req.Key
		r, refused, err = ackrules.Admit(known[key], req, now)
	case ack.RecordEvidence:
		key = req.Key
		r, err = ackrules.Advance(known[key], req, now)
	}
	if r.AsOf = now; err == nil && r.Key != "" {
		known[key] = &r
	}
	return r, err, refused
}

// compareEvidence compares all records, and those that need attention.
func compareEvidence(s *session.Session, known map[string]*ack.Record) {
	s.Helper()
	for _, state := range []ack.State{"", ack.EffectIndeterminate, ack.TerminalFailure} {
		var want, got []string
		for key, r := range known {
			if state == "" || r.State == state {
				want = append(want, key)
			}
		}
		slices.Sort(want)
		for req := (ack.ListEvidence{State: state, Limit: 1}); ; {
			page, err := s.Store.ListEvidence(s.Context(), req)
			if err != nil || len(page.Records) > 1 {
				s.Fatalf("list %s: %+v, %v", state, page, err)
			}
			for _, r := range page.Records {
				got = append(got, r.Key)
				now := *known[r.Key]
				now.AsOf = s.Model.Now()
				if one, err := s.Store.GetEvidence(s.Context(), r.Key); err != nil || deep.Text(r) != deep.Text(now) || deep.Text(one) != deep.Text(now) {
					s.Errorf("a list has another record; %v\n%s", err, deep.Diff(now, r))
				}
			}
			if req.After = page.Next; req.After == "" {
				break
			}
		}
		if !slices.Equal(got, want) {
			s.Errorf("in state %q are %q, want %q", state, got, want)
		}
	}
}

// reserveAtOnce lets several processes reserve the same messages. Each reservation has one owner.
func reserveAtOnce(t suite.T, h suite.Harness) {
	const workers, rounds = 4, 10
	s := session.New(t, h)
	pool := s.DB.Pool()
	var holders [2]atomic.Int64
	var taken atomic.Int64
	var wg sync.WaitGroup
	for n := range workers {
		wg.Go(func() {
			defer suite.FailOnPanic(t)
			for i := range rounds {
				which, owner := i%2, fmt.Sprint("worker ", n, " ", i)
				req := sample.Admission(fmt.Sprint("message ", which), 1, "c")
				req.Owner, req.Request = owner, owner
				var a model.Answer
				for a = session.Ask(t.Context(), pool(n), req); a.IsTransient() && t.Context().Err() == nil; a = session.Ask(t.Context(), pool(n), req) {
					continue
				}
				admitted, _ := a.Value.(ack.Admitted)
				if a.Err != nil {
					t.Errorf("admit: %v", a.Err)
				}
				if admitted.Record.Owner != owner {
					continue
				}
				taken.Add(1)
				if holders[which].Add(1) != 1 {
					t.Errorf("two workers have reserved the same message")
				}
				holders[which].Add(-1)
				back := ack.RecordEvidence{Request: "back " + owner, Key: req.Key, Owner: owner, FencingVersion: admitted.Record.FencingVersion, Steps: []ack.Step{{Event: ack.GiveBack}}}
				for a = session.Ask(t.Context(), pool(n), back); a.IsTransient() && t.Context().Err() == nil; a = session.Ask(t.Context(), pool(n), back) {
					continue
				}
				if a.Err != nil {
					t.Errorf("give back: %v", a.Err)
				}
			}
		})
	}
	wg.Wait()
	records, err := session.AllEvidence(s)
	versions, deliveries := uint64(0), 0
	for _, r := range records {
		versions, deliveries = versions+r.FencingVersion, deliveries+r.Deliveries
	}
	if err != nil || versions != uint64(taken.Load()) || deliveries != workers*rounds { //nolint:gosec // it is small
		t.Errorf("%d deliveries and %d reservations are recorded as %d and %d; %v", workers*rounds, taken.Load(), deliveries, versions, err)
	}
}

// proveInTransactions records evidence in a transaction that is rolled back, and in one that commits.
func proveInTransactions(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	req := sample.Admission("message", 1, "c")
	req.Owner = "w"
	if a := session.Ask(t.Context(), s.Store, req); a.Err != nil {
		t.Fatalf("admit: %v", a.Err)
	}
	for _, want := range []error{model.ErrBody, nil} {
		var res ack.Recorded
		err := s.Store.Backend.(store.Transactor).Atomically(t.Context(), func(ctx context.Context, tx store.Backend) (err error) {
			res, err = tx.RecordEvidence(ctx, ack.RecordEvidence{Key: "message", Owner: "w", FencingVersion: 1, Steps: []ack.Step{{Event: ack.Evidenced, Value: "e"}}})
			if err == nil && (res.Settlement == nil || res.Settlement.Settled()) {
				t.Errorf("the result is settled before the commit")
			}
			return cmp.Or(err, want)
		})
		if !errors.Is(err, want) || res.Settlement.Settled() != (want == nil) {
			t.Errorf("want %v, got %v; settled: %t", want, err, res.Settlement.Settled())
		}
		if r, err := s.Store.GetEvidence(t.Context(), "message"); err != nil || r.State == ack.EffectConfirmed != (want == nil) {
			t.Errorf("after %v the record is %+v; %v", want, r, err)
		}
	}
}

// pruneEvidence deletes records and refused deliveries whose time is over, and keeps those that somebody needs.
func pruneEvidence(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	for i, steps := range [][]ack.Step{{{Event: ack.GiveUp}}, {{Event: ack.AttemptBegun, Value: "a"}}, {{Event: ack.ResponseLost}}, {{Event: ack.Evidenced, Value: "e"}, {Event: ack.LocalCommitted, Value: "r"}}, nil} {
		req := sample.Admission(fmt.Sprint(i), 1, "c")
		req.Owner = "w"
		other := sample.Admission(req.Key, 1, "other")
		all := []any{req, other, other}
		if steps != nil {
			all = append(all, ack.RecordEvidence{Key: req.Key, Owner: "w", FencingVersion: 1, Steps: steps})
		}
		for _, req := range all {
			if a := session.Ask(t.Context(), s.Store, req); a.Err != nil {
				t.Fatalf("%s: %v", model.Describe(req), a.Err)
			}
		}
	}
	prune := func(want int) {
		t.Helper()
		n := 0
		for range 10 {
			some, err := s.Store.PruneEvidence(t.Context(), 1)
			if err != nil || some > 1 {
				t.Fatalf("%d records were deleted; %v", some, err)
			}
			n += some
		}
		if n != want {
			t.Errorf("%d records were deleted, want %d", n, want)
		}
	}
	keys := func() (all []string) {
		for req := (ack.ListRefusedDeliveries{Limit: 1}); ; {
			page, err := s.Store.ListRefusedDeliveries(t.Context(), req)
			for _, d := range page.Deliveries {
				if all = append(all, d.Key); d.Count != 2 || d.Refusal != ack.Conflict {
					t.Errorf("listed as refused: %+v", d)
				}
			}
			if req.After = page.Next; err != nil || req.After == "" {
				return all
			}
		}
	}
	prune(0)
	if got := keys(); !slices.Equal(got, []string{"0", "1", "2", "3", "4"}) {
		t.Errorf("refused deliveries have the keys %q", got)
	}
	if page, err := s.Store.ListRefusedDeliveries(t.Context(), ack.ListRefusedDeliveries{Key: "2"}); err != nil || len(page.Deliveries) != 1 || page.Deliveries[0].Key != "2" {
		t.Errorf("listed for one message: %+v, %v", page, err)
	}
	s.DB.Clock.Pass(23 * time.Hour)
	if a := session.Ask(t.Context(), s.Store, sample.Admission("3", 1, "c")); a.Err != nil { // it is needed for longer
		t.Fatalf("admit: %v", a.Err)
	}
	s.DB.Clock.Pass(3 * time.Hour)
	prune(6)
	records, err := session.AllEvidence(s)
	left := ""
	for _, r := range records {
		left += r.Key
	}
	if err != nil || left != "1234" || keys() != nil {
		t.Errorf("left are the records %q and the refused deliveries %q; %v", left, keys(), err)
	}
}

func refuseEvidence(t suite.T, h suite.Harness) {
	const tooManySteps = 17 // see [ack.RecordEvidence]
	s := session.New(t, h)
	long := strings.Repeat("x", countersign.MaxIdentityBytes+1)
	admits := func(change func(r *ack.AdmitDelivery)) ack.AdmitDelivery {
		r := sample.Admission("k", 1, "c")
		change(&r)
		return r
	}
	records := func(steps ...ack.Step) ack.RecordEvidence {
		return ack.RecordEvidence{Key: "k", Owner: "w", FencingVersion: 1, Steps: steps}
	}
	for _, req := range []any{
		ack.AdmitDelivery{}, admits(func(r *ack.AdmitDelivery) { r.Key = long }), admits(func(r *ack.AdmitDelivery) { r.Delivery = "" }), admits(func(r *ack.AdmitDelivery) { r.Fingerprints = nil }),
		admits(func(r *ack.AdmitDelivery) { r.Terms.Effect = "other" }), admits(func(r *ack.AdmitDelivery) { r.Terms.Lease = 0 }), admits(func(r *ack.AdmitDelivery) { r.Attempt = "a" }), admits(func(r *ack.AdmitDelivery) { r.Owner = "a\x00" }),
		admits(func(r *ack.AdmitDelivery) { r.Malformed = strings.Repeat("x", ack.MaxReasonBytes+1) }), admits(func(r *ack.AdmitDelivery) { r.ReceiveCount = -1 }),
		records(), records(ack.Step{Event: "other"}), records(ack.Step{Event: ack.Intent}), records(ack.Step{Event: ack.Evidenced, Value: long}), records(ack.Step{Event: ack.Denied, Value: "\xff"}), records(ack.Step{Event: ack.AttemptBegun, Value: "a", ProviderKey: long}),
		records(slices.Repeat([]ack.Step{{Event: ack.Renew}}, tooManySteps)...), ack.RecordEvidence{Key: "k", Steps: []ack.Step{{Event: ack.Renew}}},
		ack.ListEvidence{State: ack.Received}, ack.ListEvidence{State: ack.TerminalFailure, Overdue: true}, ack.ListEvidence{Overdue: true, After: "k"},
		admits(func(r *ack.AdmitDelivery) { r.Refusal = ack.OtherVersion }),
		ack.ListEvidence{Limit: -1}, ack.ListEvidence{Limit: ack.MaxPageLimit + 1}, ack.ListRefusedDeliveries{Limit: -1}, ack.ListRefusedDeliveries{Key: long}, "", -1,
	} {
		var err error
		switch r := req.(type) {
		case ack.ListEvidence:
			_, err = s.Store.ListEvidence(t.Context(), r)
		case ack.ListRefusedDeliveries:
			if !s.CanTest(suite.NeedLedgerOperations) {
				continue
			}
			_, err = s.Store.ListRefusedDeliveries(t.Context(), r)
		case string:
			_, err = s.Store.GetEvidence(t.Context(), r)
		case int:
			if !s.CanTest(suite.NeedLedgerOperations) {
				continue
			}
			_, err = s.Store.PruneEvidence(t.Context(), r)
		default:
			err = session.Ask(t.Context(), s.Store, req).Err
		}
		if !errors.Is(err, countersign.ErrMalformed) {
			t.Errorf("%s must be refused as malformed, got %v", model.Describe(req), err)
		}
	}
	if err := session.Ask(t.Context(), s.Store, records(ack.Step{Event: ack.Evidenced})).Err; !errors.Is(err, ack.ErrNoEvidence) {
		t.Errorf("evidence without an id: %v", err)
	}
}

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
