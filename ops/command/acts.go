package command

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"
	"time"

	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/ops"
)

// actsOptions are the flags that only the command acts has.
type actsOptions struct {
	actOperator, actAction, actRecord string
	actsSince                         optionalMoment
}

// An optionalMoment tells a flag that was left out from one that is 0.
type optionalMoment struct {
	moment
	isSet bool
}

// Set implements [flag.Value].
func (m *optionalMoment) Set(text string) error {
	m.isSet = true
	return m.moment.Set(text)
}

func choosingActs(o *options, f *flag.FlagSet) {
	printing(o, f)
	f.Func("operator", "only entries of the operator with this `name`", setUnlessEmpty(&o.actOperator))
	f.Func("action", "only entries with this `action`, as the column ACTION has it: retry, run, cancel, undo, pause, erase, …", setUnlessEmpty(&o.actAction))
	f.Func("record", "only entries about the record with this name, or with this `id` of yours", setUnlessEmpty(&o.actRecord))
	f.Var(&o.actsSince, "since", "from this `time` on, as in 12h, 1w or 2026-03-01; 0 is for ever. The default is 1d, and 0 with another filter")
	f.Var(&o.until, "until", "only entries before this `time`")
	f.BoolVar(&o.newest, "newest", false, "the last entry comes first")
}

// setUnlessEmpty refuses an empty text, as that of a variable which is not set. It would choose every act.
func setUnlessEmpty(field *string) func(string) error {
	return func(text string) error {
		if strings.TrimSpace(text) == "" {
			return errors.New("it is empty")
		}
		*field = text
		return nil
	}
}

func (c *call) actFilter() ops.ActFilter {
	f := ops.ActFilter{Operator: c.actOperator, Action: ops.Action(c.actAction), Record: c.actRecord, Since: c.actsSince.time(), Until: c.until.time()}
	if f == (ops.ActFilter{}) && !c.actsSince.isSet {
		f.Since = time.Now().Add(-time.Duration(day))
	}
	f.Newest = c.newest
	f.Limit = audit.MaxPageLimit
	return f
}

// printActs reads the whole period, a page at a time.
func printActs(ctx context.Context, c *call) (bool, error) {
	f := c.actFilter()
	var out *table
	for {
		page, err := ops.ListActs(ctx, c.db, f)
		if err != nil {
			return false, err
		}
		for _, a := range page.Acts {
			if c.json {
				if err := c.printJSON(a); err != nil {
					return false, err
				}
				continue
			}
			if out == nil {
				out = c.table("TIME (UTC)", "OPERATOR", "ACTION", "RECORD", "REASON", "TITLE")
			}
			out.row(a.At.UTC().Format(time.DateTime), a.Operator, a.Action, string(a.Subject), a.Reason, a.Title)
		}
		if f.After = page.Next; f.After == "" {
			break
		}
	}
	if out == nil {
		if !c.json {
			fmt.Fprintln(c.out, "nothing")
		}
		return false, nil
	}
	return false, out.Flush()
}
