package command

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/list"
	"github.com/countersign/countersign/ops/internal/shell"
)

// This file tells an operator whose filter has matched nothing which command would match. The command has done its work by then, so
// an error of the store only costs the advice.

// An unblocker is the command that gets the records in one state going again.
type unblocker struct {
	kind    string
	state   occurrence.State
	action  ops.Action
	records string
}

var unblockers = []unblocker{
	{countersign.JobSubject, occurrence.Quarantined, ops.Retry, "quarantined jobs"},
	{countersign.JobSubject, stateHeld, ops.Retry, "held flows"},
	{countersign.JobSubject, stateRetrying, ops.Run, "jobs that wait for their next attempt"},
	{countersign.EffectSubject, "parked", ops.Retry, "parked outbox messages"},
	{countersign.EffectSubject, stateRetrying, ops.Run, "outbox messages that wait for their next attempt"},
	{countersign.DeliverySubject, stateDeadLetter, ops.Replay, "dead letters"},
}

// suggestOtherActions names the commands that have records with the filter's name, tenant, error and time. It suggests only previews.
func (c *call) suggestOtherActions(ctx context.Context, tried ops.Action, f ops.Filter) {
	if !slices.ContainsFunc(unblockers, func(r unblocker) bool { return r.action == tried }) {
		c.suggestOtherFilters(ctx, f)
		return
	}
	c.suggestOtherName(ctx, f)
	for _, r := range unblockers {
		other := f
		other.Kind = r.kind
		other.State = r.state
		if c.hasMatch(ctx, other, func(i ops.Item) bool { return isOffered(i, r.action) }) {
			command := c.filterLine(string(r.action), other, "-reason", cmp.Or(c.reason, placeholderReason), "-dry-run")
			c.note(fmt.Sprintf("there are %s: %s", r.records, command))
		}
	}
}

func (c *call) suggestOtherFilters(ctx context.Context, f ops.Filter) {
	c.suggestOtherName(ctx, f)
	c.suggestOtherStates(ctx, f)
}

// suggestOtherName looks for a mistyped -name among the first records that the rest of the filter has.
func (c *call) suggestOtherName(ctx context.Context, f ops.Filter) {
	typed := c.filterFlags.Name
	if typed == "" {
		return
	}
	f.Name = ""
	f.Limit = mostOfPage
	page, err := ops.List(ctx, c.db, f)
	if err != nil {
		return
	}
	var names []string
	for _, i := range page.Items {
		names = append(names, cmp.Or(i.Flow, i.Name))
	}
	if name := nearestWord(typed, names); name != "" && name != typed {
		c.note(fmt.Sprintf("did you mean -name %s?", shell.Word(name)))
	}
}

// suggestOtherStates names the states in which the rest of the filter has records.
func (c *call) suggestOtherStates(ctx context.Context, f ops.Filter) {
	const mostSuggestions = 3
	anyState := f
	anyState.State = ""
	if isSearch(anyState) { // each state would be another search
		return
	}
	if f.State != "" || f.Trigger != "" {
		f.Kind = cmp.Or(f.Kind, countersign.JobSubject)
	}
	f.Newest = false
	f.Payloads = false
	suggested := 0
	for _, state := range list.States(f.Kind) {
		other := f
		other.State = occurrence.State(state)
		if other.State != f.State && suggested < mostSuggestions && c.hasMatch(ctx, other, func(ops.Item) bool { return true }) {
			c.note(fmt.Sprintf("there are some in the state %s: %s", state, c.filterLine("list", other)))
			suggested++
		}
	}
}

// hasMatch reads only the first page of a list.
func (c *call) hasMatch(ctx context.Context, f ops.Filter, isWanted func(ops.Item) bool) bool {
	f.Limit = 20
	page, err := ops.List(ctx, c.db, f)
	return err == nil && slices.ContainsFunc(page.Items, isWanted)
}
