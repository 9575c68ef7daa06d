package command

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/ops"
)

// defaultMaxAge is that of the console.
const defaultMaxAge = age(10 * time.Minute)

func printStatus(ctx context.Context, c *call) (found bool, err error) {
	now, err := c.storeTime(ctx)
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
		needy += b.Stuck + b.Unread
		if !b.Since.IsZero() && now.Sub(b.Since) > maxAge {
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
	if len(all) == 0 {
		fmt.Fprintln(c.out, "nothing waits")
		return false, c.printProcesses(processes, all)
	}
	t := c.table("KIND", "NAME", "WAITING", "SINCE", "RUNNING", "STUCK", "NOTE")
	for _, b := range all {
		kind, name := namesOf(b)
		t.row(kind, name, waitingCell(b), ageAt(now, b.Since), fmt.Sprint(b.Running), fmt.Sprint(b.Stuck), noteCell(b, now))
	}
	if err := t.Flush(); err != nil {
		return false, err
	}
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
	switch {
	case needy == 1:
		fmt.Fprintf(c.out, "\n1 needs attention:\n  %s\n", c.line("list"))
	case needy > 1:
		fmt.Fprintf(c.out, "\n%d need attention:\n  %s\n", needy, c.line("list"))
	}
	return found, nil
}

// storeTime returns the time by which ages count. This machine's clock can differ from it.
func (c *call) storeTime(ctx context.Context) (time.Time, error) {
	p, err := inspect.ReachJobs(ctx, c.db)
	if port.IsHidden(err) { // such a store does not tell its time
		return time.Now(), nil
	}
	if err != nil {
		return time.Time{}, err
	}
	return p.NewReader().Now(ctx)
}
