package command

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/ops"
)

const (
	progressBarWidth = 10

	// maxCaughtUpRows limits the read models that have caught up, because each tenant can have its own observers.
	maxCaughtUpRows = 20
)

func isReadModel(b ops.Backlog) bool { return b.Projection != "" || b.Observer != "" }

// readModelNames is [namesOf] for a read model. An observer's name is unique only together with its sequence.
func readModelNames(b ops.Backlog) (kind, name string) {
	if b.Projection != "" {
		return ops.ProjectionPlace, b.Projection
	}
	return ops.ObserverPlace, b.Name
}

func (c *call) printReadModels(models []ops.Backlog, now time.Time) error {
	t := c.table("READ MODEL", "NAME", "LAG", "PROGRESS", "SINCE", "STUCK", "NOTE")
	caughtUp := 0
	hasEstimate := false
	for _, b := range models {
		kind, name := readModelNames(b)
		p := backlog.Place{Kind: kind, Waiting: b.Waiting, Stuck: b.Stuck, Failing: b.Failing, Since: b.Since, AtLeast: b.AtLeast, Progress: b.Progress}
		progress := ""
		switch {
		case b.CatchingUp:
			progress = progressBar(b.Progress) + " " + p.DescribeProgress()
		case p.HasCaughtUp():
			progress = "caught up"
			caughtUp++
			if caughtUp > maxCaughtUpRows {
				continue
			}
		}
		hasEstimate = hasEstimate || (b.Projection != "" && b.Waiting > 0)
		t.row(kind, name, p.MarkEstimate(waitingCell(b)), progress, ageAt(now, b.Since), backlog.Number(b.Stuck, b.AtLeast), noteCell(b, now))
	}
	if err := t.Flush(); err != nil {
		return err
	}
	if caughtUp > maxCaughtUpRows {
		fmt.Fprintf(c.out, "and %s caught up\n", backlog.Counted(caughtUp-maxCaughtUpRows, "more that has", "more that have"))
	}
	if hasEstimate {
		fmt.Fprintln(c.out, "~ is an estimate: a projection's lag can count an owner several times")
	}
	return nil
}

func progressBar(percent int) string {
	filled := percent * progressBarWidth / 100
	return "[" + strings.Repeat("#", filled) + strings.Repeat("-", progressBarWidth-filled) + "]"
}

// readCaughtUp returns the read models that the status leaves out, because nothing waits for them.
func (c *call) readCaughtUp(ctx context.Context, status []ops.Backlog) (caughtUp []ops.Backlog, _ error) {
	report, err := backlog.Read(ctx, c.db, backlog.Options{IsRough: true})
	if err != nil {
		return nil, err
	}
	for _, p := range report.Places {
		b := ops.Backlog{Observer: p.Name, Name: p.ReadModelName()}
		if p.Kind == backlog.Projection {
			b.Projection, b.Observer = p.Name, ""
		}
		isListed := slices.ContainsFunc(status, func(listed ops.Backlog) bool { return listed.Name == b.Name })
		if p.HasCaughtUp() && !isListed {
			caughtUp = append(caughtUp, b)
		}
	}
	return caughtUp, nil
}
