package command

import (
	"context"
	"flag"
	"strconv"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops"
)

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
