package command

import (
	"context"
	"fmt"
	"time"

	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/rival"
)

// tellFirst says who was first after a decision about one record. err is the result of [ops.Do]. A refusal is returned with the act
// that explains it. The store accepts some repeated decisions and changes nothing, and those get a note. d has no
// subject if its argument has named no record.
func (c *call) tellFirst(ctx context.Context, d ops.Decision, err error) error {
	if d.Subject == "" || (err == nil && d.DryRun) || (err != nil && !isRefusal(err)) {
		return err
	}
	first := c.whoWasFirst(ctx, d.Action, []ops.Item{{Subject: d.Subject, Seen: d.Seen}})
	switch {
	case len(first) == 0:
	case err != nil:
		return &precededError{error: err, first: first[0]}
	case first[0].Operator != d.Operator && first[0].Action == loggedAs(d.Action):
		c.noteAct(first[0])
	}
	return err
}

// loggedAs returns the name that an action has in the audit log.
func loggedAs(a ops.Action) string {
	if a == ops.Abort {
		return string(ops.Cancel)
	}
	return string(a)
}

// noteFirst prints who was first with the records that a bulk action has left alone.
func (c *call) noteFirst(ctx context.Context, a ops.Action, items []ops.Item) {
	for _, first := range c.whoWasFirst(ctx, a, items) {
		c.noteAct(first)
	}
}

// whoWasFirst returns nothing if the acts can't be read, because the result of the action matters more.
func (c *call) whoWasFirst(ctx context.Context, a ops.Action, items []ops.Item) []ops.Act {
	first, _ := rival.WhoWasFirst(ctx, c.db, a, items, time.Time{})
	return first
}

func (c *call) noteAct(first ops.Act) {
	text := fmt.Sprintf("%s: somebody was first: %s", first.Subject, first)
	if c.json {
		_ = writeJSON(c.errs, map[string]any{"note": text, "first": first}) // what can't be written can't be complained about
		return
	}
	c.note(clean(text))
}

// A precededError is a refusal that the act of another operator explains.
type precededError struct {
	error
	first ops.Act
}

func (e *precededError) Error() string {
	return fmt.Sprintf("%v\nsomebody was first: %s", e.error, e.first)
}
func (e *precededError) Unwrap() error { return e.error }
