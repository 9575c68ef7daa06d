package command

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/digest"
)

// printFlow prints the steps, children, undos and signals of a flow. number is that of its record in the story.
func (c *call) printFlow(number string, f digest.Flow, problems *digest.Problems) error {
	heading := "The flow (record " + number + ")"
	if f.Round > 1 {
		heading += fmt.Sprintf(", in round %d since %s,", f.Round, f.BeganAt.UTC().Format(time.RFC3339))
	}
	if f.WaitsFor != "" {
		heading += " waits for " + f.WaitsFor
	}
	fmt.Fprintf(c.out, "\n%s:\n", clean(strings.TrimSuffix(heading, ",")))
	if f.Round > 1 {
		c.printValue("input", f.Input)
	}
	if !f.StatusAt.IsZero() {
		c.printValue("status, set at "+f.StatusAt.UTC().Format(time.RFC3339), f.Status)
	}
	c.printFlowCounts(f)
	t := c.table("PART", "NAME", "KIND", "STATE", "DETAIL")
	printSteps := func(part string, steps []ops.FlowStep) {
		for _, s := range steps {
			result, errorText := f.OutcomeOf(s, problems)
			t.row(part, s.Name, s.Kind, s.State, withOutcome(detailOf(s), result, errorText))
		}
	}
	printSteps("step", f.Steps)
	printSteps("child", f.Children)
	printSteps("undo", f.Undos)
	for _, s := range f.Signals {
		state, detail := describeSignal(s)
		t.row("signal", s.Name, "", state, detail)
	}
	if err := t.Flush(); err != nil {
		return err
	}
	return c.printEndedRounds(f, problems)
}

// printFlowCounts prints how many children of a fan-out have each state, and how many rows the flow's table lacks.
func (c *call) printFlowCounts(f digest.Flow) {
	var counts []string
	for _, count := range f.ChildCounts {
		counts = append(counts, fmt.Sprint(count.Count, " ", count.State))
	}
	if len(counts) > 0 {
		fmt.Fprintf(c.out, "children: %s\n", strings.Join(counts, ", "))
	}
	if hidden := f.Hidden.Steps + f.Hidden.Children + f.Hidden.Undos + f.Hidden.Signals; hidden > 0 {
		fmt.Fprintf(c.out, "rows left out: %d (see -limit -1)\n", hidden)
	}
}

// printValue prints a line for a value, which is empty without -payload.
func (c *call) printValue(label string, value []byte) {
	fmt.Fprintf(c.out, "%s: %s\n", label, clean(cmp.Or(string(value), "see -payload")))
}

func (c *call) printEndedRounds(f digest.Flow, problems *digest.Problems) error {
	if len(f.Previous)+len(f.OlderChildren) == 0 {
		return nil
	}
	fmt.Fprintln(c.out, "\nIts previous round, and the children of older ones:")
	if f.Older > 0 {
		fmt.Fprintf(c.out, "%d earlier steps are left out: see -limit -1\n", f.Older)
	}
	t := c.table("ROUND", "NAME", "KIND", "STATE", "RECORD", "DETAIL")
	for _, s := range slices.Concat(f.OlderChildren, f.Previous) {
		var child string
		if s.Kind == "child" { // it need not be among the records above
			child = fmt.Sprintf("%.16s", s.Link)
		}
		result, errorText := f.OutcomeOf(s, problems)
		t.row(strconv.Itoa(s.Round), s.Name, s.Kind, s.State, child, withOutcome(detailOf(s), result, errorText))
	}
	return t.Flush()
}

func describeSignal(s ops.FlowSignal) (state, detail string) {
	switch {
	case s.TakenBy != "":
		state = "taken"
		detail = "by step " + s.TakenBy
	case s.DismissedBy != "":
		state = stateUnread
		detail = "dismissed by " + s.DismissedBy
	case s.IsUnread:
		state = stateUnread
	default:
		state = "not_taken"
	}
	if s.IsCarriedOver {
		detail += ", carried over"
	}
	if s.IsOverlooked {
		detail += ", overlooked for a whole round"
	}
	return state, strings.TrimPrefix(detail, ", ")
}

func detailOf(s ops.FlowStep) string {
	var facts []string
	add := func(applies bool, fact string) {
		if applies {
			facts = append(facts, fact)
		}
	}
	add(s.Of != "", s.Of)
	add(s.Winner != "", "won by "+s.Winner)
	add(s.Detail != "", s.Detail)
	add(!s.Until.IsZero(), "until "+s.Until.UTC().Format(time.RFC3339))
	add(s.Attempts > 0 && !s.MoreAttempts, fmt.Sprint("failed attempts: ", s.Attempts))
	add(s.Attempts > 0 && s.MoreAttempts, fmt.Sprint("failed attempts: at least ", s.Attempts))
	add(s.By != "", "outcome given by "+s.By)
	add(s.HasUndo, "has an undo")
	add(s.IsIrreversible, "irreversible")
	return strings.Join(facts, ", ")
}
