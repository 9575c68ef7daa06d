package selftest

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
)

func (b *broken) SendMessages(ctx context.Context, r relay.SendMessages) error {
	_, err := through(ctx, b, r, func(ctx context.Context, r relay.SendMessages) (any, error) {
		return nil, b.Backend.(relay.Sender).SendMessages(ctx, r)
	})
	return err
}

func eachMessage(change func(m *relay.Message)) fault {
	return sends(func(_ *broken, r *relay.SendMessages) {
		for i := range r.Messages {
			change(&r.Messages[i])
		}
	})
}

var messageMutants = []mutant{
	{"keeps the messages of a failed transaction", "messages/commit_with_their_transaction", fault{
		atomically: func(ctx context.Context, b *broken, body func(context.Context, store.Backend) error) error {
			return body(ctx, b)
		},
	}},
	{"stores the messages of a call backwards", "messages/keep_their_bytes_and_their_order", sends(func(_ *broken, r *relay.SendMessages) {
		slices.Reverse(r.Messages)
	})},
	{"stores a message as text", "messages/keep_their_bytes_and_their_order results/messages", eachMessage(func(m *relay.Message) {
		m.Payload = []byte(string([]rune(string(m.Payload))))
	})},
	{"ignores the id of a message", "messages/with_an_id_are_stored_once", eachMessage(func(m *relay.Message) { m.ID = "" })},
	{"ignores the key of a message", "messages/of_concurrent_senders_all_arrive", eachMessage(func(m *relay.Message) { m.Key = "" })},
	{"parks a message at the attempt limit", "messages/outlast_an_outage", eachClaim(func(b *broken, c *relay.Claimed) {
		b.data.put(c.Owner, c.Publications[0].Attempt)
	}).and(sends(func(b *broken, r *relay.SettleEffects) {
		r.Park = b.data.get(r.Owner) == relay.DefaultAttemptLimit
	}))},
	{"forgets why an effect was rejected", "messages/keep_the_reason_of_a_rejection results/messages", sends(func(_ *broken, r *relay.SettleEffects) {
		for i := range r.Results {
			r.Results[i].Reason = ""
		}
	})},
	{"lets messages overtake a parked one", "messages/wait_for_a_parked_one_with_their_key", sends(func(_ *broken, r *relay.SettleEffects) {
		if r.Park {
			*r = relay.SettleEffects{Lease: r.Lease, Results: []relay.Result{{EffectID: r.Failed, Outcome: durable.Rejected}}}
		}
	})},
	{"takes a rejected message for an applied one", "messages/have_receipts", sends(func(_ *broken, r *relay.SettleEffects) {
		for i := range r.Results {
			r.Results[i].Outcome = durable.Applied
		}
	})},
	{"ignores the tenant of a message", "messages/keep_their_first_origin", eachMessage(func(m *relay.Message) { m.Tenant = "" })},
	{"ignores the cause of a message", "messages/keep_their_first_origin", sendsWith(func(ctx context.Context) context.Context {
		return countersign.WithCause(ctx, "")
	})},
	{"ignores the tenant of a commit", "messages/of_commits_keep_their_origin", sends(func(_ *broken, c *durable.Commit) { c.Tenant = "" })},
	{"lets users commit to a reserved owner", "messages/have_owners_that_take_no_commits", sends(func(_ *broken, c *durable.Commit) {
		c.Owner = "x" + c.Owner
	})},
	{"keeps published messages for ever", "messages/are_pruned_with_their_owners", sends(func(_ *broken, p *retention.Policy) { p.Effects = 0 })},
	{"erases another key", "messages/are_erased_and_their_key_goes_on", sends(func(_ *broken, r *eraseOwner) { r.Owner += "x" })},
}
