package presence

import (
	"context"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

const (
	mostSilent    = 100 // processes whose rows are kept
	deletedAtOnce = 250
)

// sweep deletes the rows of processes that are abandoned, and of silent ones those that are not among the latest.
func sweep(ctx context.Context, db driver.Driver) error {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	now, err := db.Now(ctx)
	if err != nil {
		return err
	}
	var silent []schema.Worker
	var doomed []string
	err = jobqueue.EachWorkerPage(ctx, db, schema.ProcessesPrefix(), func(rows []schema.PropertyRow) error {
		for _, row := range rows {
			switch w := schema.DecodeWorker(row.Value); {
			case w.IsAbandoned(now):
				doomed = append(doomed, row.Name)
			case w.IsSilent(now):
				silent = append(silent, w)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	slices.SortFunc(silent, func(a, b schema.Worker) int { return b.SeenAt.Compare(a.SeenAt) })
	for _, w := range silent[min(len(silent), mostSilent):] {
		doomed = append(doomed, schema.WorkerProperty(w.Scope(), w.Name))
	}
	slices.Sort(doomed) // processes that start together lock the rows in one order
	for names := range slices.Chunk(doomed, deletedAtOnce) {
		rows := make([]schema.PropertyRow, len(names))
		for i, name := range names {
			rows[i].Name = name
		}
		if err := deleteRows(ctx, db, rows...); err != nil {
			return err
		}
	}
	return nil
}
