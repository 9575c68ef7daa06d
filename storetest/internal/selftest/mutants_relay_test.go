package selftest

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
)

const (
	inRelays          = "relays/effects_are_claimed_in_order"
	inCancelledRelays = "relays/context_that_ends_during_a_call"
	inSuspects        = "relays/effects_whose_relays_keep_dying_run_alone"
)

var ignoresSuspects = sends(func(_ *broken, r *relay.ClaimEffects) { r.SeparateSuspects = false })

// settlesInTwoCommits stores the receipts first, and then the lease.
var settlesInTwoCommits = instead(func(_ context.Context, _ *broken, r relay.SettleEffects, next func(relay.SettleEffects) (any, error)) (any, error) {
	if _, err := next(relay.SettleEffects{Lease: r.Lease, Results: r.Results, Renew: time.Minute}); err != nil {
		return nil, err
	}
	r.Results = nil
	return next(r)
})

// hidesFailedSettlements reports a success if nothing was written.
var hidesFailedSettlements = returns(func(_ *broken, _ relay.SettleEffects, _ *relay.Settled, err *error) {
	if errors.Is(*err, countersign.ErrRetryable) {
		*err = nil
	}
})

// eachClaim returns a fault that changes what relays get.
func eachClaim(change func(b *broken, c *relay.Claimed)) fault {
	return returns(func(b *broken, _ relay.ClaimEffects, res *[]relay.Claimed, _ *error) {
		for i := range *res {
			change(b, &(*res)[i])
		}
	})
}

var relayMutants = []mutant{
	{"publishes the latest effect first", inRelays + " relays/effects_have_one_relay_at_a_time", eachClaim(func(_ *broken, c *relay.Claimed) { slices.Reverse(c.Publications) })},
	{"claims one effect too many", inRelays, sends(func(_ *broken, r *relay.ClaimEffects) { r.Effects = min(r.Effects+1, relay.MaxEffects) })},
	{"ignores kinds", "relays/each_kind_waits_for_its_relay", sends(func(_ *broken, r *relay.ClaimEffects) { r.Kinds = nil })},
	{"forgets that effects were given to a relay", inRelays + " acknowledgment/publish_an_outbox_item_then_crash_before_marking_it_sent", eachClaim(func(_ *broken, c *relay.Claimed) {
		for i := range c.Publications {
			c.Publications[i].Repeated = false
		}
	})},
	{"leases don't last", inRelays + " relays/effects_have_one_relay_at_a_time", sends(func(_ *broken, r *relay.ClaimEffects) { r.Lease = 1 })},
	{"loses an owner after a user's receipt", "relays/effects_behind_a_users_receipt_are_published", sends(func(b *broken, r *durable.RecordReceipt) {
		b.data.put(r.Owner, true)
	}).and(returns(func(b *broken, r relay.ClaimEffects, res *[]relay.Claimed, _ *error) {
		*res = slices.DeleteFunc(*res, func(c relay.Claimed) bool { return len(r.Kinds) > 0 && b.data.get(c.Owner) != nil })
	}))},
	{"ignores RetryAfter", "relays/retry_after_delays_the_next_attempt", sends(func(_ *broken, r *relay.SettleEffects) { r.RetryAfter = 0 })},
	{"ignores the limits of kinds", "relays/a_backlog_hides_no_other_kind", sends(func(_ *broken, r *relay.ClaimEffects) { r.KindLimits = nil })},
	{"settles only the first five effects", "relays/a_users_receipts_stay_when_many_effects_are_settled", sends(func(_ *broken, r *relay.SettleEffects) {
		r.Results = r.Results[:min(len(r.Results), 5)]
	})},
	{"does not separate suspects", inSuspects, ignoresSuspects},
	{"takes an empty list of kinds for none", "relays/each_kind_waits_for_its_relay", sends(func(_ *broken, r *relay.ClaimEffects) {
		if r.Kinds != nil && len(r.Kinds) == 0 {
			r.Kinds = []string{"none"}
		}
	})},
	{"settles in two commits", inCancelledRelays, settlesInTwoCommits},
	{"hides the failure of a settlement", inCancelledRelays, hidesFailedSettlements},
	{"says that a stored claim has written nothing", inCancelledRelays, instead(func(ctx context.Context, _ *broken, r relay.ClaimEffects, next func(relay.ClaimEffects) (any, error)) (any, error) {
		claimed, err := next(r)
		if ended := store.CheckContext(ctx); ended != nil {
			return nil, ended
		}
		return claimed, err
	})},
	{"forgets when an effect was committed", "relays/each_claim_takes_the_next_due_effects", eachClaim(func(_ *broken, c *relay.Claimed) {
		c.Publications[0].CommittedAt = time.Time{}
	})},
	{"counts an interruption as a failure", "relays/each_settlement_is_stored_whole", sends(func(_ *broken, r *relay.SettleEffects) {
		r.Failed, r.Interrupted = r.Failed+r.Interrupted, ""
	})},
	{"always serves the first owner by its id", "relays/busy_owners_starve_no_other", instead(func(ctx context.Context, b *broken, r relay.ClaimEffects, next func(relay.ClaimEffects) (any, error)) (any, error) {
		r.Owners = relay.MaxOwners
		found, err := next(r)
		all, _ := found.([]relay.Claimed)
		slices.SortFunc(all, func(a, b relay.Claimed) int { return strings.Compare(a.Owner, b.Owner) })
		for _, other := range all[1:] {
			_, _ = b.Backend.SettleEffects(ctx, relay.SettleEffects{Lease: other.Lease})
		}
		return all[:1], err
	})},
	{"lets a late settlement succeed", "concurrency/takeover_of_effects_excludes_a_late_settlement", returns(func(_ *broken, _ relay.SettleEffects, _ *relay.Settled, err *error) {
		*err = nil
	})},
	{"never parks", inRelays, sends(func(_ *broken, r *relay.ClaimEffects) { r.AttemptLimit = 1 << 30 })},
	{"parks after a failure", inRelays, sends(func(_ *broken, r *relay.SettleEffects) { r.Park = r.Failed != "" })},
	{"a failure is a release", inRelays, sends(func(_ *broken, r *relay.SettleEffects) { r.Failed = "" })},
	{"says that every effect was applied", inRelays, sends(func(_ *broken, r *relay.SettleEffects) {
		for i := range r.Results {
			r.Results[i].Outcome = durable.Applied
		}
	})},
	{"a late relay settles the lease of the next one", inRelays, sends(func(b *broken, r *relay.SettleEffects) {
		if epoch, ok := b.data.get(r.Owner).(uint64); ok {
			r.Epoch = epoch
		}
	}).and(eachClaim(func(b *broken, c *relay.Claimed) { b.data.put(c.Owner, c.Epoch) }))},
	{"lists only one page of parked effects", inRelays, returns(func(_ *broken, _ relay.ListParked, res *relay.Page, _ *error) { res.Next = "" })},
	{"doesn't wait", "relays/waiting_relays_are_woken", sends(func(_ *broken, r *relay.ClaimEffects) { r.Wait = 0 })},
	{"settles before the commit", "relays/receipts_commit_with_their_transaction", returns(func(_ *broken, _ relay.SettleEffects, res *relay.Settled, _ *error) { res.Settlement = nil })},
	{"takes any request of a relay", "relays/malformed_requests_are_refused", returns(func(_ *broken, _ relay.SettleEffects, _ *relay.Settled, err *error) {
		if countersign.KindOf(*err) != nil {
			*err = nil
		}
	})},
	{"a claim lasts for ever", inRelays, sends(func(_ *broken, r *relay.ClaimEffects) { r.Lease = 10 * time.Minute })},
}
