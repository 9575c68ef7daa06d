package search

import (
	"context"
	"fmt"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

// findNewJobs returns the rows of new_jobs that have an id as one of their names, or as the id or the subject of their job.
func findNewJobs(ctx context.Context, v *record.View, id string) ([]model.Item, error) {
	return newJobsWith(ctx, v, func(row inspect.NewJob) bool {
		job := row.JobID()
		return slices.Contains(row.Names(), id) || job == id || (job != "" && string(record.JobSubject(job)) == id)
	})
}

// scanNewJobs returns the rows that have an id as a part of a name, or that a found record has caused.
func scanNewJobs(ctx context.Context, v *record.View, id string, isFound map[countersign.Subject]bool) ([]model.Item, error) {
	hasID := func(name string) bool { return inspect.HasPart(name, id) }
	return newJobsWith(ctx, v, func(row inspect.NewJob) bool {
		return !isFound[row.Subject()] && (isFound[row.Cause] || slices.ContainsFunc(row.Names(), hasID))
	})
}

func newJobsWith(ctx context.Context, v *record.View, isWanted func(inspect.NewJob) bool) ([]model.Item, error) {
	all, err := v.NewJobs(ctx, v.IsScan)
	if err != nil {
		return nil, err
	}
	return v.NewJobItems(ctx, slices.DeleteFunc(slices.Clone(all.Rows), func(row inspect.NewJob) bool { return !isWanted(row) }))
}

// noteOfNewJobs says whether a search that has found nothing has left out rows.
func noteOfNewJobs(ctx context.Context, v *record.View) (string, error) {
	all, err := v.NewJobs(ctx, v.IsScan)
	if err != nil || !all.IsCut {
		return "", err
	}
	return fmt.Sprintf("It was only compared with the first %d rows of new_jobs.", record.MostNewJobs), nil
}
