package command

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/wording"
)

func printList(ctx context.Context, c *call) (bool, error) {
	if c.limit < 0 {
		return false, c.misused("the limit is negative")
	}
	arg := ""
	if len(c.args) > 0 {
		arg = c.args[0]
	}
	f, err := c.filter(ctx, arg, countersign.JobSubject)
	if err != nil {
		return false, err
	}
	if c.ownerPrefix != "" {
		f.Kind = cmp.Or(f.Kind, countersign.OwnerSubject)
		if f.Kind != countersign.OwnerSubject || f.Name != "" {
			return false, c.misused("-prefix is only for owners, and can't be combined with -name")
		}
		f.Name = c.ownerPrefix
	}
	if f.Kind == countersign.OwnerSubject && (!f.Since.IsZero() || !f.Until.IsZero()) {
		return false, c.misused("-since and -until are not for owners, which have no time")
	}
	f.Newest = c.newest
	f.Payloads = c.payload
	if f.Newest && f.Kind == "" {
		f.Kind = countersign.JobSubject
	}
	var all []ops.Item
	end, err := c.eachItem(ctx, f, c.limit, func(i ops.Item) error {
		if c.json {
			return c.printJSON(i)
		}
		all = append(all, i)
		return nil
	})
	if err != nil {
		return false, err
	}
	switch end {
	case endOfLimit:
		c.note("there are more: see -limit")
	case endOfSearch:
		c.note("it has stopped before it has looked at all records, so more can match: add -limit 0 to read all, or narrow the search with -since")
	case endOfList:
	}
	switch {
	case c.json:
		return false, nil
	case len(all) == 0 && f.Kind == countersign.JobSubject && !c.hasFilter() && arg != "":
		fmt.Fprintf(c.out, "nothing needs attention\nto see jobs that wait:\n  %s\n", c.line("list", "-state", string(occurrence.Waiting), arg))
		return false, nil
	case len(all) == 0 && end == endOfList && (arg != "" || c.hasFilter()):
		defer c.suggestOtherFilters(ctx, f) // after the result
	case len(all) > 0 && f.Kind == countersign.ScheduleSubject:
		return false, c.printSchedules(all)
	}
	return false, c.printItems(all)
}

func (c *call) printItems(all []ops.Item) error {
	if len(all) == 0 {
		fmt.Fprintln(c.out, "nothing")
		return nil
	}
	head := []string{"RECORD", "STATE", "SINCE", "TITLE", "ERROR"}
	if slices.ContainsFunc(all, func(i ops.Item) bool { return i.PayloadStart != "" }) {
		head = append(head, "PAYLOAD")
	} else if c.payload {
		defer c.note("only the payloads of jobs are listed: see " + c.line("show", "-payload", string(all[0].Subject)))
	}
	out := c.table(head...)
	for _, i := range all {
		cells := []string{c.subjectCell(i), i.State, cmp.Or(agoOf(i.Since), dueOf(i)), titleWithOrigin(i), remarkOn(i), i.PayloadStart}
		out.row(cells[:len(head)]...)
	}
	return out.Flush()
}

// remarkOn says why an item waits, and what has gone wrong. The column STATE keeps "waiting", which scripts look for.
func remarkOn(i ops.Item) string {
	switch {
	case i.IsDeadlocked:
		return "deadlocked in a cycle of order keys: cancel and undo one of its flows"
	case i.IsAbandoned:
		return strings.TrimSuffix("abandoned, "+dueOf(i)+"; "+firstLine(i.Error), "; ")
	case i.Unread > 0 && i.OldStep.Name == "":
		return strings.TrimSuffix(wording.Plural(i.Unread, "unread signal")+"; "+firstLine(i.Error), "; ")
	case i.Warning != "" && i.Error == "":
		return i.Warning
	case i.OldStep.Name != "":
		return strings.TrimSuffix("a retry can repeat an effect, because a key is older than 24 hours; "+firstLine(i.Error), "; ")
	case i.Limit != "":
		return strings.TrimSuffix(i.Wait+": "+waitForLimit(i)+"; "+firstLine(i.Error), "; ")
	case i.Error == "" && i.WaitsFor != "":
		return firstLine("waits for " + i.WaitsFor)
	case i.Wait == "" || i.Wait == i.State:
		return firstLine(i.Error)
	case i.Error == "":
		return i.Wait
	}
	return i.Wait + ": " + firstLine(i.Error)
}

func (c *call) printSchedules(all []ops.Item) error {
	out := c.table("RECORD", "STATE", "NEXT (UTC)", "TITLE", "ERROR", "LAST RUN")
	for _, i := range all {
		next := "never"
		if !i.Due.IsZero() {
			next = i.Due.UTC().Format(time.RFC3339)
		}
		out.row(string(i.Subject), i.State, next, i.Title, firstLine(i.Error), lastRunOf(i))
	}
	return out.Flush()
}

// lastRunOf returns the time and the state of a schedule's last run.
func lastRunOf(schedule ops.Item) string {
	if schedule.LastRunAt.IsZero() {
		return "none found"
	}
	return schedule.LastRunAt.Format(time.DateTime+" MST") + ", " + schedule.LastRunState
}

var countsCommand = command{
	name: "counts", args: "[LIST | JOB-KIND]", about: "Count the records in each state.", example: "send-invoice",
	own: (*call).isKind, most: 1, run: printCounts, flags: func(o *options, f *flag.FlagSet) {
		printing(o, f)
		filtering(o, f, "state")
	},
}

// A kindCount is a line of the command counts.
type kindCount struct {
	Kind string `json:"kind"`
	ops.StateCount
}

func printCounts(ctx context.Context, c *call) (bool, error) {
	f, err := c.filter(ctx, strings.Join(c.args, ""), countersign.JobSubject)
	if err != nil {
		return false, err
	}
	var all []kindCount
	for _, k := range kinds {
		if f.Kind != "" && f.Kind != k.name {
			continue
		}
		ofKind := f
		ofKind.Kind = k.name
		counts, err := ops.Count(ctx, c.db, ofKind)
		if err != nil {
			return false, err
		}
		for _, n := range counts {
			isChosen := f.State == "" || n.State == string(f.State) // a partial list can have a state
			if n.State != "" && isChosen {                          // the empty one is no value for -state
				all = append(all, kindCount{k.name, n})
			}
		}
	}
	if c.json {
		return false, printEachJSON(c, all)
	}
	out := c.table("KIND", "STATE", "COUNT")
	for _, n := range all {
		out.row(wordFor(n.Kind), n.State, number(n.Count, n.AtLeast))
	}
	return false, out.Flush()
}

// number returns a count, with a plus if there can be more.
func number(n int, atLeast bool) string {
	if atLeast {
		return strconv.Itoa(n) + "+"
	}
	return strconv.Itoa(n)
}
