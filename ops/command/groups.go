package command

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/filterfield"
	"github.com/countersign/countersign/ops/internal/wording"
)

var errorsCommand = command{
	name: "errors", args: "[LIST | JOB-KIND]", about: "Group failures by their error. It reads what list finds, and prints the command that retries each group.", example: "-since 2h send-invoice",
	own: (*call).isKind, most: 1, run: printErrors, flags: func(o *options, f *flag.FlagSet) {
		printing(o, f)
		filtering(o, f)
		f.IntVar(&o.limit, "limit", 0, "group at most so many records of each state; 0 is 5000, and the most is 10000. With -state failed, a small limit does not make the search read less")
	},
}

// A printedGroup is a group of errors with the command for its records.
type printedGroup struct {
	ops.ErrorGroup
	AtLeast bool   `json:"at_least,omitzero"`
	Command string `json:"command"`
}

func printErrors(ctx context.Context, c *call) (bool, error) {
	f, err := c.filter(ctx, strings.Join(c.args, ""), countersign.JobSubject)
	if err != nil {
		return false, err
	}
	f.Limit = c.limit
	found, err := ops.GroupErrors(ctx, c.db, f)
	if err != nil {
		return false, err
	}
	if found.IsCut {
		c.note(fmt.Sprintf("it has stopped after %s, so groups can be larger or missing: see -limit, -since and -until", wording.Plural(found.Read, "record")))
	}
	var groups []printedGroup
	for _, g := range found.Groups {
		groups = append(groups, printedGroup{g, found.IsCut, c.commandFor(f, g)})
	}
	if c.json {
		return false, printEachJSON(c, groups)
	}
	if len(groups) == 0 {
		c.printNoErrors(f)
	}
	for n, g := range groups {
		if n > 0 {
			fmt.Fprintln(c.out)
		}
		c.printGroup(g)
	}
	return false, nil
}

func (c *call) printGroup(g printedGroup) {
	fmt.Fprintf(c.out, "%s  %s\n", number(g.Count, g.AtLeast), clean(g.Pattern))
	if !g.Last.IsZero() {
		fmt.Fprintf(c.out, "   the first %s ago, the last %s ago\n", agoOf(g.First), agoOf(g.Last))
	}
	fmt.Fprintf(c.out, "   %s: %s\n", clean(cmp.Or(g.Example.Title, string(g.Example.Subject))), clean(firstLine(g.Example.Error)))
	if g.OldSteps > 0 {
		fmt.Fprintf(c.out, "   warning: in %s, a step %s. To see which, add -dry-run\n", wording.Plural(g.OldSteps, "flow"), isOldStep)
	}
	fmt.Fprintf(c.out, "   %s\n", g.Command)
}

// printNoErrors points to what is still being retried, because that does not need attention yet, and so was not read.
func (c *call) printNoErrors(f ops.Filter) {
	fmt.Fprintln(c.out, "nothing")
	f.Kind = cmp.Or(f.Kind, countersign.JobSubject)
	if f.State == "" && (f.Kind == countersign.JobSubject || f.Kind == countersign.EffectSubject) {
		f.State = stateRetrying
		fmt.Fprintf(c.out, "to see the errors of what is being retried:\n  %s\n", c.filterLine("errors", f))
	}
}

// commandFor returns the command that tries the records of a group again, or else the one that lists them.
func (c *call) commandFor(f ops.Filter, g ops.ErrorGroup) string {
	f.Error = g.Pattern
	flags := []string{"-reason", placeholderReason, "-all"}
	switch g.Remedy {
	case ops.Retry:
		if reopensDelivery(g.Example, ops.Retry) { // the preview has a warning
			f.Kind = countersign.DeliverySubject
			flags = []string{"-reason", placeholderReason, "-dry-run"}
		}
		return c.filterLine("retry", f, flags...)
	case ops.Run:
		f.Kind = kindOf(g.Example.Subject)
		f.State = cmp.Or(f.State, stateNamed(g.Example.State)) // without a state, run has another default than list
		return c.filterLine("run", f, flags...)
	}
	f.Kind = kindOf(g.Example.Subject)
	if f.Kind == countersign.MessageSubject {
		f.Kind = countersign.DeliverySubject
	}
	return c.filterLine("list", f)
}

// filterLine returns a command with the flags of a filter. Its times are dates, so that it finds the same records later. The database goes
// before the last argument, so a filter without a kind needs a last flag that has no value.
func (c *call) filterLine(name string, f ops.Filter, flags ...string) string {
	rank := map[string]int{"state": -2, "trigger": -1, "error": 1} // the other flags stand between these
	byRank := func(a, b filterfield.Field) int { return cmp.Compare(rank[a.Name], rank[b.Name]) }
	var args []string
	for _, field := range slices.SortedStableFunc(slices.Values(filterfield.All), byRank) {
		if value := field.Format(f, time.RFC3339Nano); value != "" {
			args = append(args, "-"+field.Name, value)
		}
	}
	args = append(args, flags...)
	if f.Kind != "" { // in the singular, the first kinds never mean a file or a trigger
		args = append(args, f.Kind)
	}
	return c.line(name, args...)
}
