package jobs

import (
	"cmp"
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

var (
	dueIndexPage = schema.OccurrenceTable.Query("queue_key trigger_id phase", "at number").With(func(q *driver.Query) {
		q.Merged = true
		q.MaxBytes = occurrence.MaxPageBytes
	})
	occurrencesAfter = schema.OccurrenceTable.Query("queue_key", "number").With(func(q *driver.Query) { q.MaxBytes = occurrence.MaxPageBytes })
)

// phasesOf are the phases of each state, in the order in which a list has them.
var phasesOf = map[occurrence.State][]schema.Phase{
	occurrence.Waiting: {schema.Ready, schema.Delayed}, occurrence.InProgress: {schema.Leased}, occurrence.Quarantined: {schema.Quarantined},
	occurrence.Completed: {schema.Completed, schema.Completed + schema.Pruned}, occurrence.Cancelled: {schema.Cancelled, schema.Cancelled + schema.Pruned},
}

// ListOccurrences implements [occurrence.Operations].
func (q *Queues) ListOccurrences(ctx context.Context, req occurrence.ListOccurrences) (occurrence.Page, error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return occurrence.Page{}, err
	}
	phases := phasesOf[req.State]
	first := 0
	after := schema.OccurrenceRow{At: -1 << 63}
	if req.After != "" {
		if _, err := fmt.Sscanf(req.After, "%d.%d.%d", &first, &after.At, &after.Number); err != nil {
			return occurrence.Page{}, &countersign.MalformedError{Field: "after", Reason: "is not from another page"}
		}
	}
	known, err := q.readQueueTriggers(ctx, req.Scope, nil)
	if err != nil {
		return occurrence.Page{}, err
	}
	limit := cmp.Or(req.Limit, occurrence.DefaultPageLimit)
	page := occurrence.Page{Occurrences: []occurrence.Occurrence{}}
	if req.State == "" {
		return q.listAll(ctx, req, known, after.Number, limit)
	}
	for n := first; n < len(phases); n++ {
		read := dueIndexPage.Find()
		read.Limit = limit - len(page.Occurrences)
		for _, queueTrigger := range known.queueTriggers {
			if req.Trigger == "" || req.Trigger == queueTrigger.Trigger {
				read.Add(schema.OccurrenceRow{Queue: queueTrigger.Queue, Phase: phases[n], At: after.At, Item: queuerules.Item{Occurrence: occurrence.Occurrence{Trigger: queueTrigger.Trigger, Number: after.Number}}})
			}
		}
		if err := q.db.Read(ctx, &read.Read); err != nil {
			return occurrence.Page{}, err
		}
		for row := range read.Each {
			page.Occurrences = append(page.Occurrences, row.ToItem(req.Scope).Public())
			after = row
		}
		if len(page.Occurrences) == limit || read.Cut() {
			page.Next = fmt.Sprintf("%d.%d.%d", n, after.At, after.Number)
			return page, nil
		}
		after = schema.OccurrenceRow{At: -1 << 63}
	}
	return page, nil
}

// listAll returns a page of a queue in the order of the numbers.
func (q *Queues) listAll(ctx context.Context, req occurrence.ListOccurrences, known queueView, after uint64, limit int) (occurrence.Page, error) {
	page := occurrence.Page{Occurrences: []occurrence.Occurrence{}}
	for key := range known.scopes {
		for more := true; more; {
			read := occurrencesAfter.Find(schema.OccurrenceRow{Queue: key, Item: queuerules.Item{Occurrence: occurrence.Occurrence{Number: after}}})
			read.Limit = limit
			if err := q.db.Read(ctx, &read.Read); err != nil {
				return occurrence.Page{}, err
			}
			more = read.Found.Len() == limit || read.Cut()
			for row := range read.Each {
				after = row.Number
				if req.Trigger != "" && req.Trigger != row.Trigger {
					continue
				}
				page.Occurrences = append(page.Occurrences, row.ToItem(req.Scope).Public())
				if len(page.Occurrences) == limit {
					page.Next = fmt.Sprintf("0.0.%d", after)
					return page, nil
				}
			}
			if more && read.Cut() && len(page.Occurrences) > 0 {
				page.Next = fmt.Sprintf("0.0.%d", after)
				return page, nil
			}
		}
	}
	return page, nil
}
