package selftest

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
)

const (
	inNeglect = "operations/unfinished_work_is_found_without_its_runner"
	inWaiting = "operations/waiting_deliveries_are_listed_oldest_first"
)

type (
	readBacklog   struct{}
	listObservers struct{}
	readQueue     struct{ scope countersign.Scope }
)

func (b *broken) ReadQueue(ctx context.Context, scope countersign.Scope) ([]occurrence.TriggerStatus, error) {
	return through(ctx, b, readQueue{scope}, func(ctx context.Context, r readQueue) ([]occurrence.TriggerStatus, error) {
		return b.Backend.ReadQueue(ctx, r.scope)
	})
}

func (b *broken) ReadBacklog(ctx context.Context) ([]relay.Backlog, error) {
	return through(ctx, b, readBacklog{}, func(ctx context.Context, _ readBacklog) ([]relay.Backlog, error) { return b.Backend.ReadBacklog(ctx) })
}

func (b *broken) ListObservers(ctx context.Context) ([]eventlog.ObserverStatus, error) {
	return through(ctx, b, listObservers{}, func(ctx context.Context, _ listObservers) ([]eventlog.ObserverStatus, error) {
		return b.Backend.ListObservers(ctx)
	})
}

var unfinishedMutants = []mutant{
	{"a job whose lease has ended still runs", inNeglect, shows(func(all *[]occurrence.TriggerStatus) {
		for i, t := range *all {
			if t.Abandoned > 0 {
				(*all)[i].Abandoned = 0
				(*all)[i].WaitingSince = time.Time{}
			}
		}
	})},
	{"an overdue timer is in no backlog", inNeglect, shows(func(all *[]relay.Backlog) {
		*all = slices.DeleteFunc(*all, func(b relay.Backlog) bool { return b.Kind == "overdue" })
	})},
	{"a timer is as old as its commit", inNeglect, shows(func(all *[]relay.Backlog) {
		for i, b := range *all {
			if b.Kind == "punctual" {
				(*all)[i].Since = (*all)[0].Since
			}
		}
	})},
	{"a projection lags only if somebody reads the feed", inNeglect, shows(func(all *[]eventlog.ObserverStatus) {
		for i, o := range *all {
			if checkpoints.IsProjection(o.Key) && o.Lag > 0 {
				(*all)[i].Lag--
			}
		}
	})},
	{"keeps no refused deliveries", inNeglect, shows(func(page *ack.RefusedPage) { page.Deliveries = nil })},
	{"sees only the kind with the oldest effects", "operations/a_large_backlog_hides_no_other_kind", shows(func(all *[]relay.Backlog) { *all = (*all)[:min(len(*all), 1)] })},
	{"lists no waiting deliveries", inNeglect + " " + inWaiting, returns(func(_ *broken, r ack.ListEvidence, page *ack.Page, _ *error) {
		if r.Waiting {
			*page = ack.Page{}
		}
	})},
	{"lists finished deliveries as waiting", inWaiting, sends(func(_ *broken, r *ack.ListEvidence) { r.Waiting = false })},
}
