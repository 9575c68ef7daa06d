package inspector

import (
	"cmp"
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/inspector/waits"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// An orderKeyOfKind names the jobs of one kind that run one after another.
type orderKeyOfKind struct {
	kind schema.QueueTriggerKey
	key  string
}

// FindJobsAhead implements [inspect.Reader].
func (in *inspector) FindJobsAhead(ctx context.Context, jobs []occurrence.Occurrence) (map[string]occurrence.Occurrence, error) {
	if len(jobs) == 0 {
		return nil, nil
	}
	var scopes []countersign.Scope
	for _, o := range jobs {
		scopes = append(scopes, o.Scope)
	}
	if _, err := in.keysOf(ctx, scopes); err != nil {
		return nil, err
	}
	keysOfJob := func(o occurrence.Occurrence) []orderKeyOfKind { // a kind shares its keys with its compensation
		queue, exists := in.keys[o.Scope]
		if !exists || o.OrderKey == "" {
			return nil
		}
		own := schema.QueueTriggerKey{Queue: queue, Trigger: o.Trigger}
		partner, _ := waits.PartnerOf(own)
		return []orderKeyOfKind{{own, o.OrderKey}, {partner, o.OrderKey}}
	}
	read := table.Find(jobqueue.FirstOfOrder)
	read.Limit = 1
	firsts := map[orderKeyOfKind][]schema.OccurrenceRow{} // of each phase
	for _, o := range jobs {
		for _, k := range keysOfJob(o) {
			if _, isAsked := firsts[k]; !isAsked {
				firsts[k] = nil
				jobqueue.AddOrderKeys(read, schema.QueueTriggerRow{Queue: k.kind.Queue, Trigger: k.kind.Trigger}, []string{k.key})
			}
		}
	}
	if len(firsts) == 0 {
		return nil, nil
	}
	if err := in.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	for row := range read.Each {
		k := orderKeyOfKind{row.QueueTrigger(), row.OrderKey}
		firsts[k] = append(firsts[k], row)
	}
	behind := map[jobqueue.JobKey][]string{}
	var places []schema.OccurrenceRow
	for _, o := range jobs {
		var candidates []schema.OccurrenceRow
		for _, k := range keysOfJob(o) {
			candidates = append(candidates, firsts[k]...)
		}
		if len(candidates) == 0 {
			continue
		}
		first := jobqueue.KeyOf(slices.MinFunc(candidates, func(a, b schema.OccurrenceRow) int {
			return cmp.Or(cmp.Compare(rankInOrder(a), rankInOrder(b)), cmp.Compare(a.Number, b.Number))
		}))
		if first.Number == o.Number {
			continue
		}
		if behind[first] == nil {
			places = append(places, schema.OccurrenceRowAt(first.Queue, first.Number))
		}
		behind[first] = append(behind[first], o.ID)
	}
	found, err := in.readJobs(ctx, jobHeads, places)
	byID := map[string]occurrence.Occurrence{}
	for _, ahead := range found {
		for _, id := range behind[jobqueue.JobKey{Queue: in.keys[ahead.Scope], Number: ahead.Number}] {
			byID[id] = ahead
		}
	}
	return byID, err
}

// rankInOrder is lowest for a job that runs, and then for a compensation. Both go before the jobs that were recorded earlier.
func rankInOrder(row schema.OccurrenceRow) int {
	_, isCompensation := waits.PartnerOf(row.QueueTrigger())
	switch {
	case row.Phase == schema.Leased:
		return 0
	case isCompensation:
		return 1
	}
	return 2
}
