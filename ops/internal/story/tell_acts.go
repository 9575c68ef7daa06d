package story

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

// tellActs adds what operators have done with the records of the story.
func (t *teller) tellActs(ctx context.Context) error {
	subjects := map[countersign.Subject]bool{}
	var since time.Time
	for _, e := range t.story.Entries {
		subjects[e.Subject] = true
		if since.IsZero() || e.At.Before(since) {
			since = e.At
		}
	}
	for _, i := range t.story.Items {
		if !subjects[i.Subject] || !slices.ContainsFunc(t.story.Entries, func(e model.Entry) bool { return e.Subject == i.Subject && !e.Planned }) {
			subjects[i.Subject] = true
			since = time.Time{} // it can be older than the entries
		}
	}
	if t.hasLostBeginning {
		since = time.Time{}
	}
	acts, err := t.readActs(ctx, since)
	if err != nil {
		return err
	}
	acts = slices.DeleteFunc(acts, func(a audit.Act) bool { return !subjects[a.Subject] })
	for _, own := range t.acts {
		if !slices.ContainsFunc(acts, func(a audit.Act) bool {
			return a.Subject == own.Subject && a.Action == own.Action && a.At.Equal(own.At)
		}) {
			acts = append(acts, own)
		}
	}
	for _, a := range acts {
		if record.IsReplayOfProjection(model.Action(a.Action), a.Subject) {
			t.unknown("Note that %s.", record.ProjectionReplayNote)
		}
		t.add(model.Entry{At: a.At, Subject: a.Subject, Stage: stageAct, What: a.Action, By: a.Operator, Detail: a.Reason})
	}
	return nil
}

// readActs returns the acts since a time. The audit log has no index of subjects, so of many acts it returns the first and the last.
func (t *teller) readActs(ctx context.Context, since time.Time) ([]audit.Act, error) {
	req := audit.ListActs{Since: since, Limit: mostActs}
	if t.isThorough {
		req.Limit = audit.MaxPageLimit
	}
	page, err := t.DB.ListActs(ctx, req)
	acts := page.Acts
	for t.isThorough && page.Next != "" && err == nil {
		req.After = page.Next
		page, err = t.DB.ListActs(ctx, req)
		acts = append(acts, page.Acts...)
	}
	if err != nil || page.Next == "" {
		return acts, err
	}
	last, err := t.DB.ListActs(ctx, audit.ListActs{Since: acts[len(acts)-1].At, Limit: mostActs, Newest: true})
	if last.Next != "" {
		t.unknown("Operators have done too much since then to look at all of it, so some of their actions can be missing. A limit above %d looks at all.", pageSize)
	}
	for _, a := range slices.Backward(last.Acts) {
		if !slices.Contains(page.Acts, a) {
			acts = append(acts, a)
		}
	}
	return acts, err
}
