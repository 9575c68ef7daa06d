package backlog

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/inspect"
)

// attendance is the remote workers of one scope.
type attendance struct {
	workers int
	seenAt  time.Time // of the latest
}

// readWorkers tells whoever wonders about waiting jobs whether remote workers have come for them. The store does not learn at once
// that a server has died, so the note says when they were seen.
func (r *reader) readWorkers(ctx context.Context) error {
	if !r.options.Workers || !slices.ContainsFunc(r.report.Places, hasWaitingJobs) {
		return nil
	}
	byScope, err := r.countWorkers(ctx)
	if err != nil {
		return err
	}
	for i := range r.report.Places {
		p := &r.report.Places[i]
		own := byScope[p.Scope]
		shared := byScope[countersign.Scope{EventStore: p.Scope.EventStore}]
		if workers := own.workers + shared.workers; workers > 0 && hasWaitingJobs(*p) {
			seenAt := latest(own.seenAt, shared.seenAt).UTC().Format(time.RFC3339)
			clause := fmt.Sprintf("its queue has %s, last seen at %s", Counted(workers, "remote worker", "remote workers"), seenAt)
			if p.Error == "" {
				p.addNote("%s", clause)
			} else { // the last clause stays the one that the error is about
				p.Note = clause + "; " + p.Note
			}
		}
	}
	return nil
}

// hasWaitingJobs is false for flows, which remote workers can't run.
func hasWaitingJobs(p Place) bool {
	return p.Kind == Trigger && p.Waiting > 0 && !jobstep.IsFlow(p.Name)
}

// countWorkers leaves out the workers whose server has missed its time to confirm them.
func (r *reader) countWorkers(ctx context.Context) (map[countersign.Scope]attendance, error) {
	byScope := map[countersign.Scope]attendance{}
	for _, p := range r.ports {
		inspected, ok := p.(inspect.Port)
		if !ok {
			continue
		}
		workers, err := ask(ctx, r, inspected.NewReader().ListWorkers)
		if err != nil {
			return nil, err
		}
		for _, w := range workers {
			if r.report.Now.Sub(w.SeenAt) < 2*port.ConfirmInterval {
				byScope[w.Scope] = attendance{workers: byScope[w.Scope].workers + 1, seenAt: latest(byScope[w.Scope].seenAt, w.SeenAt)}
			}
		}
	}
	return byScope, nil
}
