package inspector

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// ListLeaseHolders implements [inspect.Reader].
func (in *inspector) ListLeaseHolders(ctx context.Context, scopes []countersign.Scope, now time.Time) ([]string, error) {
	leases, err := in.readLeases(ctx, scopes)
	var names []string
	for _, row := range leases {
		if row.At > now.UnixMicro() {
			names = append(names, row.Worker)
		}
	}
	slices.Sort(names)
	return slices.Compact(names), err
}

// FindJobsOfWorker implements [inspect.Reader].
func (in *inspector) FindJobsOfWorker(ctx context.Context, scopes []countersign.Scope, name string, limit int) ([]occurrence.Occurrence, error) {
	isMeant, err := in.findWorkers(ctx, name)
	if err != nil || len(isMeant) == 0 {
		return nil, err
	}
	leases, err := in.readLeases(ctx, scopes)
	if err != nil {
		return nil, err
	}
	own := slices.DeleteFunc(leases, func(row schema.OccurrenceRow) bool { return !isMeant[row.Worker] })
	return in.readJobs(ctx, jobHeads, own[:min(len(own), limit)])
}

// findWorkers returns the workers that have a name, or whose process or host has it.
func (in *inspector) findWorkers(ctx context.Context, name string) (map[string]bool, error) {
	found := map[string]bool{}
	err := jobqueue.EachWorkerPage(ctx, in.db, schema.WorkersPrefix, func(rows []schema.PropertyRow) error {
		for _, row := range rows {
			w := schema.DecodeWorker(row.Value)
			if w.Stream != "" && w.Name == name {
				found[name] = true
			}
			if w.Process == nil {
				continue
			}
			for _, worker := range w.Process.Workers {
				if name == worker || name == w.Process.Name || name == w.Process.Host {
					found[worker] = true
				}
			}
		}
		return nil
	})
	return found, err
}

// readLeases returns the leased jobs of some queues, with the columns of [jobqueue.WorkersInPhase].
func (in *inspector) readLeases(ctx context.Context, scopes []countersign.Scope) ([]schema.OccurrenceRow, error) {
	triggers, err := in.triggersIn(ctx, scopes)
	if err != nil || len(triggers) == 0 {
		return nil, err
	}
	leased := table.Find(jobqueue.WorkersInPhase)
	for _, t := range triggers {
		leased.Add(t.In(schema.Leased))
	}
	if err := in.db.Read(ctx, &leased.Read); err != nil {
		return nil, err
	}
	return leased.Rows(), nil
}
