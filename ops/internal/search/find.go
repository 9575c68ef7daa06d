package ops

import "context"

func (l *look) find(ctx context.Context, id string) ([]Item, error) {
	all := []Item{}
	// Erasing a failing message also erases its provisional letter. So it comes after the deliveries, and all items can be erased in order.
	finders := []func(context.Context, string) ([]Item, error){
		l.findJobs, l.findSchedules, l.findAnswered, l.findOwners, l.findDeliveries, l.findUnanswered, l.findPartitions,
	}
	for _, find := range finders {
		some, err := find(ctx, id)
		if err != nil {
			return nil, err
		}
		all = append(all, some...)
	}
	return all, nil
}

// findJobs finds triggers and jobs.
func (l *look) findJobs(ctx context.Context, id string) ([]Item, error) {
	scopes, err := l.scopes(ctx)
	if err != nil {
		return nil, err
	}
	found, err := l.reader.FindJobs(ctx, scopes, id, l.depth)
	if err != nil {
		return nil, err
	}
	l.isKeyPartial = found.IsPartial
	jobs := found.Jobs
	if len(id) == jobIDDigits && isHex(id) {
		same, err := l.reader.FindJobsByID(ctx, scopes, id, 1)
		if err != nil {
			return nil, err
		}
		jobs = append(same, jobs...)
	}
	triggers, err := l.triggerItems(ctx, found.WithTrigger, id)
	if err != nil {
		return nil, err
	}
	items, err := l.jobItems(ctx, jobs)
	return append(triggers, items...), err
}
