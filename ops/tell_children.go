package ops

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobwait"
)

// mostDescents is how many children of flows one story opens, to find what keeps them from going on.
const mostDescents = 8

// addBlockers adds the call in doubt, or the stuck descendant, for which one of these children waits. A story has no histories of
// children, so its verdict would miss them.
func (t *teller) addBlockers(ctx context.Context, children []Item) error {
	for _, child := range children {
		if child.Wait != string(jobwait.InDoubt) && child.Wait != string(jobwait.Children) {
			continue
		}
		if *t.descents >= mostDescents {
			t.cut("Not all children were opened to see what they wait for.")
			return nil
		}
		*t.descents++
		blockers, err := t.readBlockers(ctx, child.Subject)
		if err != nil && !isGone(err) {
			return err
		}
		for _, i := range blockers {
			t.item(i)
		}
	}
	return nil
}

// readBlockers returns the record of a flow that needs attention, after the flow that it belongs to. It returns none if there is none.
func (t *teller) readBlockers(ctx context.Context, flow countersign.Subject) ([]Item, error) {
	inner := t.newTeller(ShowOptions{Limit: 1})
	inner.descents = t.descents
	r, err := inner.tell(ctx, flow)
	if err != nil {
		return nil, err
	}
	for _, s := range r.others {
		if kindOf(s) != countersign.DeliverySubject {
			continue
		}
		call, err := t.read(ctx, s)
		if err != nil && !isGone(err) {
			return nil, err
		}
		if slices.Contains(call.Actions, Found) {
			inner.item(call)
		}
	}
	j := judge{items: inner.story.Items, now: t.now}
	v := j.verdict()
	if !v.NeedsAttention {
		return nil, nil
	}
	blocker, _ := j.find(v.Subject)
	if cause, isKnown := j.find(blocker.Cause); isKnown {
		return []Item{cause, blocker}, nil
	}
	return []Item{blocker}, nil
}
