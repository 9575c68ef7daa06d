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

// Find returns the records that have a whole id: see ops.Find.
func Find(ctx context.Context, s record.Store, id string) ([]model.Item, error) {
	v, err := record.NewView(ctx, s)
	if err != nil {
		return nil, err
	}
	return find(ctx, v, id)
}

// Scan returns what [Find] returns, and the records that no index leads to: see ops.Scan.
func Scan(ctx context.Context, s record.Store, id string) ([]model.Item, error) {
	all, err := Find(ctx, s, id)
	if err != nil {
		return nil, err
	}
	v, err := record.NewView(ctx, s)
	if err != nil {
		return nil, err
	}
	v.SetDepth(false, true)
	if _, err := v.NewJobs(ctx, true); err != nil { // before the jobs that they become
		return nil, err
	}
	scopes, err := v.Scopes(ctx)
	if err != nil {
		return nil, err
	}
	subjects, err := v.Reader.Scan(ctx, scopes, id)
	if err != nil {
		return nil, err
	}
	isFound := map[countersign.Subject]bool{}
	for _, i := range all {
		isFound[i.Subject] = true
	}
	for _, subject := range subjects {
		if isFound[subject] {
			continue
		}
		isFound[subject] = true
		i, err := v.Read(ctx, subject)
		if record.IsGone(err) || i.State == record.StateNotAnswered && err == nil {
			continue
		}
		if err != nil {
			return nil, err
		}
		all = append(all, i)
	}
	rows, err := scanNewJobs(ctx, v, id, isFound)
	return append(all, rows...), err
}

func find(ctx context.Context, v *record.View, id string) ([]model.Item, error) {
	if err := v.CheckQueues(ctx); err != nil {
		return nil, err
	}
	rows, err := findNewJobs(ctx, v, id) // before the jobs that they become
	if err != nil {
		return nil, err
	}
	all := []model.Item{}
	findJobs := func(ctx context.Context, id string) ([]model.Item, error) { return findTriggersAndJobs(ctx, v, id) }
	// Erasing a failing message also erases its provisional letter. So it comes after the deliveries, and all items can be erased in order.
	finders := []func(context.Context, string) ([]model.Item, error){
		findJobs, v.FindSchedules, v.FindAnswered, v.FindOwners, v.FindDeliveries, v.FindUnanswered, v.FindPartitions,
	}
	for _, finder := range finders {
		some, err := finder(ctx, id)
		if err != nil {
			return nil, err
		}
		all = append(all, some...)
	}
	isFound := map[countersign.Subject]bool{} // a refused row is also found as a dead letter
	for _, i := range all {
		isFound[i.Subject] = true
	}
	return v.ShownItems(ctx, append(all, slices.DeleteFunc(rows, func(i model.Item) bool { return isFound[i.Subject] })...))
}

func findTriggersAndJobs(ctx context.Context, v *record.View, id string) ([]model.Item, error) {
	scopes, err := v.Scopes(ctx)
	if err != nil {
		return nil, err
	}
	found, err := v.Reader.FindJobs(ctx, scopes, id, v.Depth)
	if err != nil {
		return nil, err
	}
	v.IsKeyPartial = found.IsPartial
	jobs := found.Jobs
	if len(id) == record.JobIDDigits && record.IsHex(id) {
		same, err := v.Reader.FindJobsByID(ctx, scopes, id, 1)
		if err != nil {
			return nil, err
		}
		jobs = append(same, jobs...)
	}
	triggers, err := v.TriggerItems(ctx, found.WithTrigger, id)
	if err != nil {
		return nil, err
	}
	items, err := v.JobItems(ctx, jobs)
	return append(triggers, items...), err
}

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
