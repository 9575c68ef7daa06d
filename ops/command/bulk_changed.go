package command

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/list"
)

// changedItems returns the items of a preview that a bulk action has left alone.
func changedItems(preview []ops.Item, o ops.Outcome) []ops.Item {
	isChanged := make(map[countersign.Subject]bool, len(o.Changed))
	for _, s := range o.Changed {
		isChanged[s] = true
	}
	return slices.DeleteFunc(slices.Clone(preview), func(i ops.Item) bool { return !isChanged[i.Subject] })
}

// noteLatestAct names who has last decided about a record like those of a filter. A mark of -seen does not say which records have left
// the preview, so the note claims no more than that. It prints nothing if it can't read, because the refusal matters more.
func (c *call) noteLatestAct(ctx context.Context, f ops.Filter) {
	const mostActs, within = 20, time.Hour
	page, _ := c.db.ListActs(ctx, audit.ListActs{Since: time.Now().Add(-within), Newest: true, Limit: mostActs})
	for _, a := range page.Acts {
		if c.isLike(ctx, f, a.Subject) {
			act := ops.Act{At: a.At, Operator: a.Operator, Action: a.Action, Subject: a.Subject, Reason: a.Reason}
			c.note(clean(fmt.Sprintf("the latest decision about such a record was on %s: %s", a.Subject, act)))
			return
		}
	}
}

// isLike reports whether a record has the kind, the name and the tenant of a filter. An act has changed its state and its error.
func (c *call) isLike(ctx context.Context, f ops.Filter, s countersign.Subject) bool {
	if list.States(kindOf(s)) == nil || (f.Kind != "" && f.Kind != kindOf(s)) {
		return false
	}
	if _, names, err := f.Trigger.Parse(); err == nil {
		f.Tenant = names[1]
		f.Name = names[2]
	}
	story, err := ops.Show(ctx, c.db, s, ops.ShowOptions{Limit: 1})
	return err == nil && slices.ContainsFunc(story.Items, func(i ops.Item) bool {
		hasName := f.Name == "" || inspect.IsNamedIn(kindOf(s), i.Name, f.Name)
		return i.Subject == s && hasName && (f.Tenant == "" || f.Tenant == i.Tenant)
	})
}
