package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// Cases are about claiming and settling effects.
var Cases = []suite.Case{
	{Group: "relays", Name: "effects_are_claimed_in_order", Needs: []suite.Need{suite.NeedOwners, suite.NeedOutbox}, Run: followClaims},
	{Group: "relays", Name: "each_kind_waits_for_its_relay", Needs: []suite.Need{suite.NeedOwners, suite.NeedOutbox}, Run: divideKinds},
	{Group: "relays", Name: "effects_behind_a_users_receipt_are_published", Needs: []suite.Need{suite.NeedOwners, suite.NeedOutbox}, Run: publishBehindOwnReceipts},
	{Group: "relays", Name: "retry_after_delays_the_next_attempt", Needs: []suite.Need{suite.NeedOwners, suite.NeedOutbox}, Run: waitForRetryAfter},
	{Group: "relays", Name: "a_backlog_hides_no_other_kind", Needs: []suite.Need{suite.NeedOwners, suite.NeedOutbox}, Run: claimBehindBacklog},
	{Group: "relays", Name: "a_users_receipts_stay_when_many_effects_are_settled", Needs: []suite.Need{suite.NeedOwners, suite.NeedRelays}, Run: settleOddRun},
	{Group: "relays", Name: "effects_have_one_relay_at_a_time", Needs: []suite.Need{suite.NeedOwners, suite.NeedOutbox}, Run: publishAtOnce},
	{Group: "relays", Name: "effects_whose_relays_keep_dying_run_alone", Needs: []suite.Need{suite.NeedOwners, suite.NeedOutbox}, Run: separateSuspects},
	{Group: "relays", Name: "waiting_relays_are_woken", Needs: []suite.Need{suite.NeedOwners, suite.NeedOutbox}, Run: waitForEffects},
	{Group: "relays", Name: "receipts_commit_with_their_transaction", Needs: []suite.Need{suite.NeedOwners, suite.NeedOutbox, suite.NeedTransactions}, Run: settleInTransactions},
	{Group: "relays", Name: "malformed_requests_are_refused", Needs: []suite.Need{suite.NeedOutbox}, Run: refuseRelays},
}

// An outbox is what an owner should have to publish.
type outbox struct {
	owner    string
	position uint64
	fence    uint64
	effects  []*outboxEffect
	free     time.Time // when it can be claimed
	lease    relay.Lease
	first    string   // effect of the last lease
	attempts int      // to publish it
	covered  []string // by the lease
	held     bool     // the lease was not settled
	given    uint64   // the greatest position of its effects
	doubtful uint64   // of effects that may have been published
}

type outboxEffect struct {
	durable.Effect
	given   bool // to a relay
	parked  bool
	outcome durable.Outcome
}

// available returns the effects that can be published now, in their order.
func (o *outbox) available(now time.Time) (all []*outboxEffect) {
	for _, e := range o.effects {
		if e.outcome == "" && !e.parked && !e.NotBefore.After(now) {
			all = append(all, e)
		}
	}
	slices.SortFunc(all, func(a, b *outboxEffect) int { return durable.ComparePending(a.Effect, b.Effect) })
	return all
}

// hasOnlyTimersBehind reports whether an effect has got a receipt by hand, and only due timers will be left after some results.
// The contract leaves open whether such a timer inherits the delay of that effect's failure.
func (o *outbox) hasOnlyTimersBehind(id string, results []relay.Result, now time.Time) bool {
	others := slices.DeleteFunc(o.available(now), func(e *outboxEffect) bool {
		return slices.ContainsFunc(results, func(r relay.Result) bool { return r.EffectID == e.ID })
	})
	hasQueued := slices.ContainsFunc(others, func(e *outboxEffect) bool { return e.NotBefore.IsZero() })
	return o.find(id).outcome != "" && len(others) > 0 && !hasQueued
}

func (o *outbox) find(id string) *outboxEffect {
	i := slices.IndexFunc(o.effects, func(e *outboxEffect) bool { return e.ID == id })
	return o.effects[i]
}

// A relayHistory is a random history of relays, and what the contract expects.
type relayHistory struct {
	*session.Session
	*rand.Rand
	owners   []*outbox
	messages int
}

const attemptLimit = 3

// followClaims makes random commits, claims, settlements and decisions of operators, and compares every claim with
// what the contract says.
func followClaims(t suite.T, h suite.Harness) {
	steps := 10 * h.LimitRounds(25)
	r := &relayHistory{Session: session.New(t, h), Rand: suite.NewRand(suite.NewSeed(t), 0)}
	r.DB.Clock.Pass(time.Hour) // times before 1970 are not what this is about
	for n := range 4 {
		r.owners = append(r.owners, &outbox{owner: fmt.Sprint("owner ", n), fence: uint64(n)})
	}
	for range steps {
		o := r.owners[r.IntN(len(r.owners))]
		switch r.IntN(12) {
		case 0, 1, 2:
			r.commitEffects(o)
		case 3, 4, 5:
			r.claim()
		case 6, 7, 8:
			r.settleSome(o)
		case 9:
			r.receiveByHand(o)
		case 10:
			r.decide(o)
		case 11:
			r.DB.Clock.Pass([]time.Duration{time.Second, 5 * time.Second, time.Minute, time.Hour}[r.IntN(4)])
		}
	}
	r.DB.Clock.Pass(24 * time.Hour)
	r.claim()
	r.compareOutboxes()
	t.Logf("ran %d steps", steps)
}

func (r *relayHistory) commitEffects(o *outbox) {
	r.messages++
	c := durable.Commit{Owner: o.owner, Create: true, ExpectedPosition: o.position, Fence: o.fence, Inbox: durable.Inbox{ID: fmt.Sprint(r.messages)}, State: durable.Append(sample.PayloadOf("event"))}
	for range 1 + r.IntN(3) {
		e := durable.Intent{ID: fmt.Sprint(r.IntN(1000), " of ", r.messages, len(c.Effects)), Payload: sample.PayloadOf("effect"), Kind: []string{"", "", "k"}[r.IntN(3)]}
		if r.IntN(4) == 0 {
			e.NotBefore = r.Model.Now().Add(time.Duration(r.IntN(100)-5) * time.Second)
		}
		c.Effects = append(c.Effects, e)
	}
	done, err := r.Store.CommitOwner(r.Context(), c)
	if err != nil {
		r.Fatalf("commit: %v", err)
	}
	o.position = done.Through
	for _, e := range c.Effects {
		o.effects = append(o.effects, &outboxEffect{Effect: durable.Effect{ID: e.ID, AcceptedAt: o.position, Payload: e.Payload, Kind: e.Kind, NotBefore: e.NotBefore}})
	}
}

func (r *relayHistory) claim() {
	const lease = 30 * time.Second
	most := 1 + r.IntN(3)
	now := r.Model.Now()
	all, err := r.Store.ClaimEffects(r.Context(), relay.ClaimEffects{Relay: "r", Owners: 10, Effects: most, Lease: lease, AttemptLimit: attemptLimit})
	if err != nil {
		r.Fatalf("claim: %v", err)
	}
	for _, o := range r.owners {
		free := o.available(now)
		if o.free.After(now) || len(free) == 0 {
			free = nil
		}
		if o.begin(free); o.attempts >= attemptLimit && len(free) > 0 {
			free[0].parked, free = true, free[1:]
			o.begin(free)
		}
		if len(free) > 0 && free[0].AcceptedAt <= o.doubtful {
			free = free[:1]
		}
		free = free[:min(len(free), most)]
		i := slices.IndexFunc(all, func(c relay.Claimed) bool { return c.Owner == o.owner })
		if i < 0 {
			if len(free) > 0 {
				r.Fatalf("%s has %d effects to publish, and was not claimed", o.owner, len(free))
			}
			continue
		}
		var got, want []string
		for n, p := range all[i].Publications {
			got = append(got, p.Effect.ID)
			if n < len(free) && p.Effect.ID == free[n].ID {
				if deep.Text(p.Effect) != deep.Text(free[n].Effect) || p.Owner != o.owner || len(p.ID) != 36 || free[n].given && !p.Repeated || n == 0 && p.Attempt != o.attempts+1 {
					r.Fatalf("after attempt %d, effect %+v, given %t, was claimed as %+v", o.attempts, free[n].Effect, free[n].given, p)
				}
				free[n].given = true
			}
		}
		for _, e := range free {
			want = append(want, e.ID)
		}
		if !slices.Equal(got, want) {
			r.Fatalf("%s should publish %q, and the claim has %q", o.owner, want, got)
		}
		if all[i].Epoch <= o.lease.Epoch {
			r.Fatalf("epoch %d of %s came after %d", all[i].Epoch, o.owner, o.lease.Epoch)
		}
		o.lease, o.free, o.covered, o.held = all[i].Lease, now.Add(lease), got, true
		o.given = free[len(free)-1].AcceptedAt
		o.attempts++
	}
}

// begin notes which effect is the first one before a claim.
func (o *outbox) begin(free []*outboxEffect) {
	if len(free) == 0 {
		return
	}
	if o.held {
		o.held, o.doubtful = false, max(o.doubtful, o.given)
	}
	if o.first != free[0].ID {
		o.first, o.attempts = free[0].ID, 0
	}
}

func (r *relayHistory) settleSome(o *outbox) {
	if o.lease.Epoch == 0 {
		return
	}
	now := r.Model.Now()
	req := relay.SettleEffects{Lease: o.lease}
	for _, id := range o.covered[:r.IntN(len(o.covered)+1)] {
		req.Results = append(req.Results, relay.Result{EffectID: id, Outcome: []durable.Outcome{durable.Applied, durable.Applied, durable.Rejected}[r.IntN(3)]})
	}
	left := o.covered[len(req.Results):]
	switch r.IntN(4) {
	case 0:
		req.Renew = time.Minute
	case 1, 2:
		if len(left) > 0 && !o.hasOnlyTimersBehind(left[0], req.Results, now) {
			req.Failed, req.Error, req.Park = left[0], "it fails", r.IntN(4) == 0
		}
	case 3:
		if len(left) > 0 {
			req.Interrupted = left[0]
		}
	}
	if r.IntN(10) == 0 {
		req.Epoch--
	}
	_, err := r.Store.SettleEffects(r.Context(), req)
	if !o.held || req.Epoch != o.lease.Epoch {
		if _, lost := errors.AsType[*relay.LeaseLostError](err); !lost {
			r.Fatalf("%s: a lease that has ended was settled: %v", o.owner, err)
		}
		return
	}
	if err != nil {
		r.Fatalf("settle %+v: %v", req, err)
	}
	for _, res := range req.Results {
		if e := o.find(res.EffectID); e.outcome == "" {
			e.outcome, e.parked = res.Outcome, false
		}
	}
	if req.Renew > 0 {
		o.covered, o.free = left, now.Add(req.Renew)
		return
	}
	o.covered, o.free, o.held = nil, now, false
	for _, id := range left {
		e := o.find(id)
		if e.given = id == req.Failed || id == req.Interrupted; e.given {
			o.doubtful = max(o.doubtful, e.AcceptedAt)
		}
	}
	if req.Failed == "" { // the attempt does not count
		o.attempts = max(o.attempts-1, 0)
		return
	}
	if o.first != req.Failed {
		o.first, o.attempts = req.Failed, 1
	}
	e := o.find(req.Failed)
	switch {
	case !req.Park:
		o.free = now.Add(relay.FirstRetry << (o.attempts - 1))
	case e.outcome == "":
		e.parked = true
	}
	if len(o.available(now)) == 0 { // then the next effect needn't wait
		o.free = now
	}
}

// receiveByHand records a receipt as an application can do itself, also while a relay publishes the effect.
func (r *relayHistory) receiveByHand(o *outbox) {
	if len(o.effects) == 0 {
		return
	}
	r.messages++
	e := o.effects[r.IntN(len(o.effects))]
	_, err := r.Store.RecordReceipt(r.Context(), durable.RecordReceipt{Owner: o.owner, Fence: o.fence, Receipt: durable.TerminalReceipt{ID: fmt.Sprint("by hand ", r.messages), EffectID: e.ID, Outcome: durable.Applied, Payload: sample.PayloadOf("")}})
	if known, wanted := err != nil, e.outcome != ""; known != wanted {
		r.Fatalf("record a receipt for %+v: %v", e, err)
	}
	e.outcome, e.parked = cmp.Or(e.outcome, durable.Applied), false
}

// decide retries or skips an effect, which need not be parked.
func (r *relayHistory) decide(o *outbox) {
	if len(o.effects) == 0 || !r.CanTest(suite.NeedRelayOperations) {
		return
	}
	e := o.effects[r.IntN(len(o.effects))]
	for _, other := range o.effects {
		if other.parked {
			e = other
		}
	}
	req := relay.ResolveParked{Owner: o.owner, EffectID: e.ID, Operator: "ann", Reason: "repaired"}
	decide, retries := r.Store.SkipParked, r.IntN(3) > 0
	if retries {
		decide = r.Store.RetryParked
	}
	_, err := decide(r.Context(), req)
	if !e.parked {
		if _, not := errors.AsType[*relay.NotParkedError](err); !not {
			r.Fatalf("an operator could decide about %+v: %v", e, err)
		}
		return
	}
	if err != nil {
		r.Fatalf("%+v: %v", req, err)
	}
	if e.parked = false; !retries {
		e.outcome = durable.Rejected
		return
	}
	o.doubtful = max(o.doubtful, e.AcceptedAt)
	if o.first == e.ID {
		o.attempts = 0
	}
}

// compareOutboxes compares the receipts and the parked effects with what the contract says.
func (r *relayHistory) compareOutboxes() {
	parked := map[string]bool{}
	canList := r.CanTest(suite.NeedRelayOperations)
	for req := (relay.ListParked{Limit: 2}); canList; {
		page, err := r.Store.ListParked(r.Context(), req)
		if err != nil || len(page.Parked) > 2 {
			r.Fatalf("list: %+v, %v", page, err)
		}
		for _, p := range page.Parked {
			if parked[p.Owner+p.Effect.ID] || p.Error == "" || p.ParkedAt.IsZero() {
				r.Errorf("listed %+v, which is there twice or not complete", p)
			}
			parked[p.Owner+p.Effect.ID] = true
		}
		if req.After = page.Next; req.After == "" {
			break
		}
	}
	for _, o := range r.owners {
		if o.position == 0 {
			continue
		}
		img, err := durable.Recover(r.Context(), r.Store, o.owner)
		if err != nil {
			r.Fatalf("recover: %v", err)
		}
		outcomes := map[string]durable.Outcome{}
		for _, receipt := range img.Receipts {
			outcomes[receipt.EffectID] = receipt.Outcome
			if receipt.Fence != o.fence {
				r.Errorf("%s has fence %d, and a receipt under fence %d", o.owner, o.fence, receipt.Fence)
			}
		}
		for _, e := range o.effects {
			if outcomes[e.ID] != e.outcome || (canList && parked[o.owner+e.ID] != e.parked) {
				r.Errorf("want %+v, and the store has the outcome %q, parked: %t", e, outcomes[e.ID], parked[o.owner+e.ID])
			}
			delete(parked, o.owner+e.ID)
		}
	}
	if len(parked) > 0 {
		r.Errorf("%v are listed as parked", parked)
	}
}

// divideKinds lets two relays publish the effects of one owner. None gets what is the other's.
func divideKinds(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.CommitEffects("a", "1:mail", "2:text", "3:text")
	s.CommitEffects("b", "2:text")
	for _, want := range []struct {
		kinds []string
		got   string
	}{{[]string{"3"}, ""}, {[]string{"2", "4"}, "b 2:text"}, {[]string{"1"}, "a 1:mail"}, {[]string{"1"}, ""}, {[]string{"2"}, "a 2:text"}, {[]string{}, "a 3:text"}, {nil, ""}} {
		all, err := s.Store.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Kinds: want.kinds, Owners: 10})
		got := ""
		for _, c := range all {
			for _, p := range c.Publications {
				got += c.Owner + " " + p.Effect.ID
			}
			_, settleErr := s.Store.SettleEffects(t.Context(), relay.SettleEffects{Lease: c.Lease, Results: []relay.Result{{EffectID: c.Publications[0].Effect.ID, Outcome: durable.Applied}}})
			err = cmp.Or(err, settleErr)
		}
		if err != nil || got != want.got {
			t.Errorf("a relay for the kinds %q got %q, want %q. An empty list stands for all kinds; %v", want.kinds, got, want.got, err)
		}
	}
}

// publishAtOnce lets several relays publish everything. Each effect has one relay, and those of an owner come in
// their order.
func publishAtOnce(t suite.T, h suite.Harness) {
	const owners, each, relays = 15, 4, 4
	s := session.New(t, h)
	ids := make([]string, each)
	for i := range ids {
		ids[i] = fmt.Sprint(i)
	}
	for n := range owners {
		s.CommitEffects(fmt.Sprint("owner ", n), ids...)
	}
	pool := s.DB.Pool()
	var mu sync.Mutex
	published := map[string][]string{}
	left := owners * each
	done := func() bool { mu.Lock(); defer mu.Unlock(); return left <= 0 }
	var wg sync.WaitGroup
	for n := range relays {
		wg.Go(func() {
			defer suite.FailOnPanic(t)
			for !done() && !t.Failed() && t.Context().Err() == nil {
				all, err := pool(n).ClaimEffects(t.Context(), relay.ClaimEffects{Relay: fmt.Sprint("r", n), Owners: 3, Effects: 2})
				if err != nil && !model.Answered(all, err).IsTransient() {
					t.Errorf("claim: %v", err)
				}
				for _, c := range all {
					req := relay.SettleEffects{Lease: c.Lease}
					mu.Lock()
					for _, p := range c.Publications {
						published[c.Owner] = append(published[c.Owner], p.Effect.ID)
						req.Results = append(req.Results, relay.Result{EffectID: p.Effect.ID, Outcome: durable.Applied})
					}
					mu.Unlock()
					for {
						res, err := pool(n).SettleEffects(t.Context(), req)
						if a := model.Answered(res, err); err == nil || !a.IsTransient() {
							if _, lost := errors.AsType[*relay.LeaseLostError](err); err != nil && !lost {
								t.Errorf("settle: %v", err)
							}
							break
						}
					}
					mu.Lock()
					left -= len(c.Publications)
					mu.Unlock()
				}
			}
		})
	}
	wg.Wait()
	for n := range owners {
		if got := published[fmt.Sprint("owner ", n)]; !slices.Equal(got, ids) {
			t.Errorf("the effects %q of owner %d were published as %q", ids, n, got)
		}
	}
}

// waitForEffects claims before there is anything to publish. The relay gets the effect as soon as it is committed,
// also by another process.
func waitForEffects(t suite.T, h suite.Harness) {
	const moment = 20 * time.Millisecond
	s := session.New(t, h)
	other := s.DB.Handle()
	began := time.Now()
	if all, err := other.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Wait: moment}); err != nil || len(all) > 0 || time.Since(began) < moment {
		t.Errorf("claimed %+v after %v, while there was nothing; %v", all, time.Since(began), err)
	}
	for i, hd := range []*session.Handle{s.Store, other} {
		got := make(chan model.Answer, 1)
		began := time.Now()
		go func() {
			defer suite.FailOnPanic(t)
			got <- model.Answered(hd.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Wait: suite.Patience(t)}))
		}()
		s.CommitEffects(fmt.Sprint("owner ", i), "1")
		g := <-got
		all, _ := g.Value.([]relay.Claimed)
		if g.Err != nil || len(all) != 1 || time.Since(began) >= suite.Patience(t) {
			t.Fatalf("handle %d claimed %+v after %v; %v", i, all, time.Since(began), g.Err)
		}
	}
}

// settleInTransactions settles an effect in a transaction that is rolled back, and in one that commits.
func settleInTransactions(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.CommitEffects("a", "1")
	all, err := s.Store.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r"})
	if err != nil || len(all) != 1 {
		t.Fatalf("claim: %+v, %v", all, err)
	}
	for _, want := range []error{model.ErrBody, nil} {
		var res relay.Settled
		err := s.Store.Backend.(store.Transactor).Atomically(t.Context(), func(ctx context.Context, tx store.Backend) (err error) {
			res, err = tx.SettleEffects(ctx, relay.SettleEffects{Lease: all[0].Lease, Results: []relay.Result{{EffectID: "1", Outcome: durable.Applied}}})
			if err == nil && (res.Settlement == nil || res.Settlement.Settled()) {
				t.Errorf("the result is settled before the commit")
			}
			return cmp.Or(err, want)
		})
		if !errors.Is(err, want) || res.Settlement.Settled() != (want == nil) {
			t.Errorf("want %v, got %v; settled: %t", want, err, res.Settlement.Settled())
		}
		img, err := durable.Recover(t.Context(), s.Store, "a")
		if err != nil || len(img.Receipts) == 1 != (want == nil) {
			t.Errorf("after %v there are the receipts %+v; %v", want, img.Receipts, err)
		}
	}
}

func refuseRelays(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	long := strings.Repeat("x", countersign.MaxIdentityBytes+1)
	lease := relay.Lease{Owner: "a"}
	for _, req := range []any{
		relay.ClaimEffects{}, relay.ClaimEffects{Relay: long}, relay.ClaimEffects{Relay: "r", Owners: -1}, relay.ClaimEffects{Relay: "r", Owners: relay.MaxOwners + 1}, relay.ClaimEffects{Relay: "r", Effects: relay.MaxEffects + 1},
		relay.ClaimEffects{Relay: "r", Lease: -1}, relay.ClaimEffects{Relay: "r", Wait: -1}, relay.ClaimEffects{Relay: "r", Kinds: []string{"a\x00"}}, relay.ClaimEffects{Relay: "r", Kinds: make([]string, relay.MaxKinds+1)},
		relay.SettleEffects{}, relay.SettleEffects{Lease: relay.Lease{Owner: "a", Epoch: 1 << 63}}, relay.SettleEffects{Lease: lease, Results: []relay.Result{{EffectID: "e", Outcome: "sent"}}},
		relay.SettleEffects{Lease: lease, Results: []relay.Result{{Outcome: durable.Applied}}}, relay.SettleEffects{Lease: lease, Failed: long}, relay.SettleEffects{Lease: lease, Failed: "e", Renew: 1},
		relay.SettleEffects{Lease: lease, Renew: -1}, relay.SettleEffects{Lease: lease, Failed: "e", Results: []relay.Result{{EffectID: "e", Outcome: durable.Applied}}},
		relay.ListParked{Limit: -1}, relay.ListParked{Limit: relay.MaxPageLimit + 1}, relay.ListParked{After: "x"},
		relay.ResolveParked{Owner: "a", EffectID: "e"}, relay.ResolveParked{EffectID: "e", Operator: "ann"}, relay.ResolveParked{Owner: "a", EffectID: "e", Operator: "ann", Reason: "\xff"},
	} {
		var err error
		switch r := req.(type) {
		case relay.ClaimEffects:
			_, err = s.Store.ClaimEffects(t.Context(), r)
		case relay.SettleEffects:
			_, err = s.Store.SettleEffects(t.Context(), r)
		case relay.ListParked:
			if !s.CanTest(suite.NeedRelayOperations) {
				continue
			}
			_, err = s.Store.ListParked(t.Context(), r)
		case relay.ResolveParked:
			if !s.CanTest(suite.NeedRelayOperations) {
				continue
			}
			_, err = s.Store.RetryParked(t.Context(), r)
		}
		if !errors.Is(err, countersign.ErrMalformed) {
			t.Errorf("%s must be refused as malformed, got %v", model.Describe(req), err)
		}
	}
}
