package command

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/projection"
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

// listReadModels returns the read models among the backlogs, and then those that have caught up, which [ops.Status]
// leaves out.
func (c *call) listReadModels(ctx context.Context, all []ops.Backlog) (models []ops.Backlog, _ error) {
	isListed := map[string]bool{}
	for _, b := range all {
		if isReadModel(b) {
			isListed[b.Name] = true
			models = append(models, b)
		}
	}
	observers, err := c.listShownObservers(ctx)
	if err != nil {
		return nil, err
	}
	var caughtUp []ops.Backlog
	for _, o := range observers {
		sequence := o.Key.Sequence
		b := ops.Backlog{Name: strings.Join([]string{sequence.Namespace.EventStore, sequence.Namespace.Name, sequence.Name, o.Key.Name}, "/")}
		if projection.IsKey(o.Key) {
			b.Projection = strings.TrimPrefix(o.Key.Name, backlog.ProjectionPrefix)
		} else {
			b.Observer = o.Key.Name
		}
		if !isListed[b.Name] {
			// It can have been created or replayed since the backlogs were read.
			b.Waiting = int(min(o.Lag, math.MaxInt32))
			caughtUp = append(caughtUp, b)
		}
	}
	slices.SortFunc(caughtUp, func(a, b ops.Backlog) int { // projections come first
		return cmp.Or(cmp.Compare(a.Observer, b.Observer), cmp.Compare(a.Name, b.Name))
	})
	return append(models, caughtUp...), nil
}

// listShownObservers leaves out the observers of hidden tenants. If there are such tenants, it also leaves out the
// projections, whose feed has a namespace that is no tenant's.
func (c *call) listShownObservers(ctx context.Context) ([]eventlog.ObserverStatus, error) {
	observers, err := c.db.ListObservers(ctx)
	if err != nil || len(observers) == 0 || port.IsUnwrapped(c.db) {
		return observers, err
	}
	v, err := record.NewView(ctx, record.Store{DB: c.db})
	if err != nil {
		return nil, err
	}
	return record.KeepShown(ctx, v, observers, func(o eventlog.ObserverStatus) string { return o.Key.Sequence.Namespace.Name })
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
