package backlog

import (
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/relay"
)

func (r *reader) addEffects(kinds []inspect.EffectBacklog) {
	r.report.Effects = []relay.Backlog{}
	for _, b := range kinds {
		hasBacklog := b.Owners+b.Parked > 0
		if hasBacklog {
			r.report.Effects = append(r.report.Effects, b.Backlog)
		}
		if hasBacklog || b.Detail.Later+b.Detail.Pending > 0 { // the pending ones wait behind messages of other kinds
			r.add(relayPlace(b.Backlog, b.Detail))
		}
	}
}

func relayPlace(b relay.Backlog, detail inspect.EffectDetail) Place {
	p := Place{
		Kind:    Relay,
		Name:    b.Kind,
		Waiting: b.Owners,
		Later:   detail.Later,
		Stuck:   b.Parked,
		AtLeast: detail.IsCut || detail.IsPendingCut,
		Since:   b.Since,
		Oldest:  detail.Oldest,
		Next:    detail.Next,
		Error:   b.Error,

		Messages:  detail.Pending,
		Failing:   detail.Retrying,
		RetryAt:   detail.RetryAt,
		HeldKeys:  detail.HeldKeys,
		HeldSince: detail.HeldSince,
	}
	if detail.Holder != "" {
		p.addNote("later messages with its key wait for the parked %s", detail.Holder)
	}
	if b.Error != "" {
		p.Failing = max(p.Failing, 1) // a store without details tells of one
		p.FailingItem = countersign.NewSubject(countersign.EffectSubject, b.FailingOwner, b.FailingEffect)
		p.addNote("%s is tried again", p.FailingItem)
	}
	return p
}
