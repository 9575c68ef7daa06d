package backlog

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/relay"
)

func (r *reader) readEffects(ctx context.Context) error {
	ctx, details := port.WithDetails(ctx)
	backlogs, err := ask(ctx, r, r.store.ReadBacklog)
	if err != nil {
		return err
	}
	r.report.Effects = backlogs
	r.report.Now = details.Now()
	r.report.AskedAt = time.Now()
	if r.report.Now.IsZero() { // the store is not one of ours, or a wrapper has not passed the context on
		r.report.Now = r.report.AskedAt
	}
	for _, b := range backlogs {
		detail, _ := details.Get(port.Backlog{Name: b.Kind})
		r.add(relayPlace(b, detail))
	}
	for _, kind := range details.Names() {
		detail, _ := details.Get(port.Backlog{Name: kind})
		hasBacklog := slices.ContainsFunc(backlogs, func(b relay.Backlog) bool { return b.Kind == kind })
		hasMessages := detail.Later > 0 || detail.Pending > 0 // the pending ones wait behind messages of other kinds
		if !hasBacklog && hasMessages {
			r.add(relayPlace(relay.Backlog{Kind: kind}, detail))
		}
	}
	return nil
}

func relayPlace(b relay.Backlog, detail port.Detail) Place {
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

		Messages: detail.Pending,
		Failing:  detail.Retrying,
		RetryAt:  detail.RetryAt,
	}
	if b.Error != "" {
		p.Failing = max(p.Failing, 1) // a store without details tells of one
		p.FailingItem = countersign.NewSubject(countersign.EffectSubject, b.FailingOwner, b.FailingEffect)
		p.addNote("%s is tried again", p.FailingItem)
	}
	return p
}
