package command

import (
	"fmt"
	"strings"
	"time"

	"github.com/countersign/countersign/ops"
)

// printFlow prints the steps, children, undos and signals of a flow. number is that of its record in the story.
func (c *call) printFlow(number string, f ops.FlowProgress) error {
	heading := "The flow (record " + number + ")"
	if f.WaitsFor != "" {
		heading += " waits for " + f.WaitsFor
	}
	fmt.Fprintf(c.out, "\n%s:\n", clean(heading))
	if f.Earlier > 0 {
		fmt.Fprintf(c.out, "%d earlier steps and signals are left out: see -limit\n", f.Earlier)
	}
	t := c.table("PART", "NAME", "KIND", "STATE", "DETAIL")
	printSteps := func(part string, steps []ops.FlowStep) {
		for _, s := range steps {
			t.row(part, s.Name, s.Kind, s.State, detailOf(s))
		}
	}
	printSteps("step", f.Steps)
	printSteps("child", f.Children)
	printSteps("undo", f.Undos)
	for _, s := range f.Signals {
		switch {
		case s.TakenBy != "":
			t.row("signal", s.Name, "", "taken", "by step "+s.TakenBy)
		case s.DismissedBy != "":
			t.row("signal", s.Name, "", stateUnread, "dismissed by "+s.DismissedBy)
		case s.IsUnread:
			t.row("signal", s.Name, "", stateUnread, "")
		default:
			t.row("signal", s.Name, "", "not_taken", "")
		}
	}
	return t.Flush()
}

func detailOf(s ops.FlowStep) string {
	var facts []string
	add := func(applies bool, fact string) {
		if applies {
			facts = append(facts, fact)
		}
	}
	add(s.Of != "", s.Of)
	add(s.Detail != "", s.Detail)
	add(!s.Until.IsZero(), "until "+s.Until.UTC().Format(time.RFC3339))
	add(s.Attempts > 0 && !s.MoreAttempts, fmt.Sprint("failed attempts: ", s.Attempts))
	add(s.Attempts > 0 && s.MoreAttempts, fmt.Sprint("failed attempts: at least ", s.Attempts))
	add(s.By != "", "outcome given by "+s.By)
	add(s.HasUndo, "has an undo")
	add(s.IsIrreversible, "irreversible")
	return strings.Join(facts, ", ")
}
