package command

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/ops"
)

// defaultMaxAge is that of the console.
const defaultMaxAge = age(10 * time.Minute)

func printStatus(ctx context.Context, c *call) (found bool, err error) {
	found, err = printWork(ctx, c)
	if err != nil {
		return false, err
	}
	if err := c.printLimitsInStatus(ctx); err != nil {
		return false, err
	}
	return found, c.printStorage(ctx)
}

// printWork prints what waits and who works on it. found says that something needs an operator.
func printWork(ctx context.Context, c *call) (found bool, err error) {
	now, err := inspect.ReadTime(ctx, c.db)
	if err != nil {
		return false, err
	}
	all, err := ops.Status(ctx, c.db)
	if err != nil {
		return false, err
	}
	processes, err := ops.ReadProcesses(ctx, c.db)
	if err != nil {
		return false, err
	}
	maxAge := time.Duration(cmp.Or(c.maxAge, defaultMaxAge))
	needy := 0
	var late []ops.Backlog
	for _, b := range all {
		needy += b.Stuck + b.Warned + b.BlockedKeys
		if since := alertSince(b); !since.IsZero() && now.Sub(since) > maxAge {
			late = append(late, b)
		}
	}
	found = needy > 0 || len(late) > 0 && c.maxAge != 0
	if c.json {
		for _, b := range all {
			if err := c.printJSON(b); err != nil {
				return false, err
			}
		}
		return found, c.printProcessesJSON(processes)
	}
	caughtUp, err := c.readCaughtUp(ctx, all)
	if err != nil {
		return false, err
	}
	if err := c.printBacklogs(all, caughtUp, now); err != nil {
		return false, err
	}
	if len(all) == 0 {
		return false, c.printProcesses(processes, all)
	}
	c.printTotals(all)
	c.printRefusals(all)
	c.printReasons(all)
	c.printWaits(all)
	if err := c.printFlowProblems(ctx, all); err != nil {
		return false, err
	}
	if err := c.printProcesses(processes, all); err != nil {
		return false, err
	}
	if len(late) > 0 {
		fmt.Fprintf(c.out, "\nlate, for more than %s:\n", shortDuration(maxAge))
	}
	for _, b := range late {
		kind, name := namesOf(b)
		fmt.Fprintf(c.out, "  %s %s\n", kind, clean(name))
	}
	if needy > 0 || slices.ContainsFunc(all, hasOtherListed) {
		if err := c.printNeedy(ctx); err != nil {
			return false, err
		}
	}
	return found, nil
}

// printBacklogs prints a table of the waiting work, and one of the read models.
func (c *call) printBacklogs(all, caughtUp []ops.Backlog, now time.Time) error {
	var models, others []ops.Backlog
	for _, b := range slices.Concat(all, caughtUp) {
		if isReadModel(b) {
			models = append(models, b)
		} else {
			others = append(others, b)
		}
	}
	switch {
	case len(all) == 0:
		fmt.Fprintln(c.out, "nothing waits")
	case len(others) == 0:
		return c.printReadModels(models, now)
	default:
		t := c.table("KIND", "NAME", "WAITING", "SINCE", "RUNNING", "STUCK", "NOTE")
		for _, b := range others {
			kind, name := namesOf(b)
			t.row(kind, name, waitingCell(b), ageAt(now, b.Since), backlog.Number(b.Running, b.AtLeast), backlog.Number(b.Stuck, b.AtLeast), noteCell(b, now))
		}
		if err := t.Flush(); err != nil {
			return err
		}
	}
	if len(models) == 0 {
		return nil
	}
	fmt.Fprintln(c.out)
	return c.printReadModels(models, now)
}

// alertSince is [backlog.Place.AlertSince] for a backlog.
func alertSince(b ops.Backlog) time.Time {
	p := backlog.Place{Since: b.Since, FailingSince: b.FailingSince, Limit: b.Limit, UnlimitedSince: b.UnlimitedSince, SharedLimitSince: b.SharedLimitSince}
	return p.AlertSince()
}

// printTotals prints the numbers that the console has above its chart.
func (c *call) printTotals(all []ops.Backlog) {
	var t backlog.Totals
	for _, b := range all {
		t.Add(backlog.Place{Waiting: b.Backlog, Running: b.Running, Failing: b.Failing, Stuck: b.Stuck, AtLeast: b.AtLeast})
	}
	number := func(n int) string { return backlog.Number(n, t.AtLeast) }
	fmt.Fprintf(c.out, "\nin all: backlog %s, running %s, failing %s, stuck %s\n", number(t.Backlog), number(t.Running), number(t.Failing), number(t.Stuck))
}

// hasOtherListed reports whether list can have records of a backlog that are not stuck.
func hasOtherListed(b ops.Backlog) bool {
	return b.Unread > 0 || b.Kind == countersign.DeliverySubject || (b.Kind == countersign.PartitionSubject && b.Failing > 0)
}

// printNeedy says how many records list prints. That is more than what is stuck: it also has messages that can be reopened, for example.
func (c *call) printNeedy(ctx context.Context) error {
	counts, err := ops.Count(ctx, c.db, ops.Filter{})
	if err != nil {
		return err
	}
	needy := counts[0]
	if needy.Count == 0 {
		return nil
	}
	verb := "need"
	if needy.Count == 1 && !needy.AtLeast {
		verb = "needs"
	}
	fmt.Fprintf(c.out, "\n%s %s attention:\n  %s\n", number(needy.Count, needy.AtLeast), verb, c.line("list"))
	return nil
}
