package selftest

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/storetest/internal/sample"
)

const (
	refusesOld   = "retention/old_messages_are_refused"
	prunesLive   = "retention/messages_are_handled_once_while_others_are_deleted"
	refusesAfter = "retention/closed_owners_refuse_commits"
	erases       = "retention/erased_owners_keep_their_digest"
)

var retentionMutants = []mutant{
	{"keeps the time of an inbox record's first publication", "retention/inbox_records_outlive_the_latest_publication", instead(func(ctx context.Context, b *broken, c durable.Commit, next func(durable.Commit) (any, error)) (any, error) {
		img, err := b.Backend.LoadOwner(ctx, durable.LoadOwner{Owner: c.Owner, Parts: &durable.Parts{Inbox: []string{c.Inbox.ID}}})
		if err == nil && len(img.Inbox) > 0 {
			c.Inbox.PublishedAt = img.Inbox[0].PublishedAt
		}
		return next(c)
	})},
	{"ends a pass before it has seen all records", "retention/each_policy_sees_all_records", returns(func(_ *broken, _ retention.Policy, p *retention.Pruned, _ *error) { p.Ends = true })},
	{"lets timers block an erasure", "retention/erasure_discards_timers_that_are_not_due", instead(func(ctx context.Context, b *broken, r eraseOwner, next func(eraseOwner) (any, error)) (any, error) {
		pending, err := b.Backend.ReadPending(ctx, durable.ReadPending{Owner: r.Owner})
		if err == nil && len(pending) > 0 {
			return durable.Closing{}, &durable.PendingEffectsError{Owner: r.Owner, EffectID: pending[0].ID}
		}
		return next(r)
	})},
	{"forgets that answers were deleted", refusesOld + " " + prunesLive, returns(func(_ *broken, _ once.Key, _ **once.Record, err *error) {
		if _, gap := errors.AsType[*countersign.RetentionGapError](*err); gap {
			*err = nil
		}
	})},
	{"gives old messages a new time", refusesOld, sends(func(b *broken, c *durable.Commit) {
		if !c.Inbox.PublishedAt.IsZero() {
			c.Inbox.PublishedAt = b.clock.Now()
		}
	})},
	{"takes the cut of a pass for its mark", "retention/new_messages_are_handled_after_a_wrong_clock", returns(func(b *broken, c durable.Commit, _ *durable.Committed, err *error) {
		img, _ := b.Backend.LoadOwner(context.Background(), durable.LoadOwner{Owner: c.Owner, Parts: &durable.Parts{}})
		if *err == nil && !img.PrunedThrough.IsZero() {
			*err = countersign.CheckRetention(c.Owner, c.Inbox.ID, c.Inbox.PublishedAt, img.PrunedThrough.Add(sample.Year-30*sample.Day))
		}
	})},
	{"deletes everything", refusesOld, sends(func(_ *broken, p *retention.Policy) {
		if p.Answers > 0 {
			p.Answers, p.Inbox, p.Effects = 1, 1, 1
		}
	})},
	{"deletes nothing", refusesOld, sends(func(_ *broken, p *retention.Policy) { *p = retention.Policy{} })},
	{"closes no owner", refusesAfter, instead(func(_ context.Context, _ *broken, r durable.EndOwner, _ func(durable.EndOwner) (any, error)) (any, error) {
		return durable.Closing{Operator: r.Operator, Reason: r.Reason, At: time.Unix(1, 0)}, nil
	})},
	{"erases owners whose effects are pending", erases, instead(func(ctx context.Context, b *broken, r eraseOwner, next func(eraseOwner) (any, error)) (any, error) {
		v, err := next(r)
		if _, pending := errors.AsType[*durable.PendingEffectsError](err); pending {
			return b.Backend.CloseOwner(ctx, r.EndOwner)
		}
		return v, err
	})},
	{"closes owners that can't be erased", erases, instead(func(ctx context.Context, b *broken, r eraseOwner, next func(eraseOwner) (any, error)) (any, error) {
		v, err := next(r)
		if _, pending := errors.AsType[*durable.PendingEffectsError](err); pending {
			if _, err := b.Backend.CloseOwner(ctx, r.EndOwner); err != nil {
				return nil, err
			}
		}
		return v, err
	})},
	{"forgets the digest of an erased owner", erases, returns(func(_ *broken, _ eraseOwner, c *durable.Closing, _ *error) { c.Digest = durable.Digest{} })},
}

var operationsMutants = []mutant{
	{"counts no effects of unknown outcome", "operations/what_waits_is_told", returns(func(_ *broken, _ countEvidence, counts *map[ack.State]int, _ *error) { clear(*counts) })},
	{"finds only one job of a message", "operations/what_became_of_something_is_told", returns(func(_ *broken, _ occurrence.FindOccurrences, found *[]occurrence.ReadOccurrence, _ *error) {
		*found = (*found)[:min(len(*found), 1)]
	})},
	{"looks for a message in one scope only", "operations/records_are_found_by_an_id", returns(func(_ *broken, _ findEvidence, found *[]ack.Record, _ *error) {
		*found = (*found)[:min(len(*found), 1)]
	})},
	{"looks for an answer of one handler only", "operations/records_are_found_by_an_id", returns(func(_ *broken, _ findAnswers, found *[]once.Answered, _ *error) {
		*found = (*found)[:min(len(*found), 1)]
	})},
	{"forgets who has acted", "operations/acts_of_operators_are_recorded", returns(func(_ *broken, _ audit.ListActs, page *audit.Page, _ *error) {
		for i := range page.Acts {
			page.Acts[i].Operator = "somebody"
		}
	})},
}
