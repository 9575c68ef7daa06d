package jobs

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	dueIndexPage = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "at number", func(q *driver.Query) {
		q.Merged = true
		q.MaxBytes = occurrence.MaxPageBytes
	})
	occurrencesAfter = table.NewQuery(schema.OccurrenceTable, "queue_key", "number", table.MaxBytes(occurrence.MaxPageBytes))
)

// ListOccurrences implements [occurrence.Operations].
func (q *Queues) ListOccurrences(ctx context.Context, req occurrence.ListOccurrences) (occurrence.Page, error) {
	req.Scope = queueOf(req.Scope)
	if err := q.check(ctx, req.Check()); err != nil {
		return occurrence.Page{}, err
	}
	phases := jobqueue.PhasesOf[req.State]
	first := 0
	after := schema.OccurrenceRow{At: -1 << 63}
	if req.After != "" {
		if _, err := fmt.Sscanf(req.After, "%d.%d.%d", &first, &after.At, &after.Number); err != nil {
			return occurrence.Page{}, &countersign.MalformedError{Field: "after", Reason: "is not from another page"}
		}
	}
	known, err := jobqueue.ReadAll(ctx, q.db, req.Scope)
	if err != nil {
		return occurrence.Page{}, err
	}
	limit := cmp.Or(req.Limit, occurrence.DefaultPageLimit)
	page := occurrence.Page{Occurrences: []occurrence.Occurrence{}}
	if req.State == "" {
		return q.listAll(ctx, req, known, after.Number, limit)
	}
	triggers := slices.DeleteFunc(slices.Clone(known.Triggers), func(t schema.QueueTriggerRow) bool {
		return req.Trigger != "" && req.Trigger != t.Trigger
	})
	for n := first; n < len(phases); n++ {
		rows, isCut, err := q.listPhase(ctx, triggers, phases[n], after, limit-len(page.Occurrences))
		if err != nil {
			return occurrence.Page{}, err
		}
		for _, row := range rows {
			page.Occurrences = append(page.Occurrences, row.ToItem(req.Scope).Public())
			after = row
		}
		if len(page.Occurrences) == limit || isCut {
			page.Next = fmt.Sprintf("%d.%d.%d", n, after.At, after.Number)
			return page, nil
		}
		after = schema.OccurrenceRow{At: -1 << 63}
	}
	return page, nil
}

// listPhase returns a page of the jobs in one phase. isCut says that their size has ended it. Blocked jobs have the place and
// the column at that they would have without the block and without a limit key.
func (q *Queues) listPhase(ctx context.Context, triggers []schema.QueueTriggerRow, phase schema.Phase, after schema.OccurrenceRow, limit int) (rows []schema.OccurrenceRow, isCut bool, err error) {
	free := table.Find(dueIndexPage)
	blocked := table.Find(dueIndexPage)
	free.Limit = limit
	blocked.Limit = limit
	for _, t := range triggers {
		from := t.In(phase)
		from.At = after.At
		from.Number = after.Number
		free.Add(from)
		if phase == schema.Ready {
			from.At = max(from.At, -schema.BlockedOffset/2) + schema.BlockedOffset
			blocked.Add(from)
		}
	}
	if err := q.db.Read(ctx, &free.Read, &blocked.Read); err != nil {
		return nil, false, err
	}
	rows = slices.DeleteFunc(free.Rows(), func(row schema.OccurrenceRow) bool { return row.IsBlocked() })
	for row := range blocked.Each {
		row.At -= schema.BlockedOffset
		rows = append(rows, row)
	}
	slices.SortFunc(rows, func(a, b schema.OccurrenceRow) int {
		return cmp.Or(cmp.Compare(a.At, b.At), cmp.Compare(a.Number, b.Number))
	})
	// A read that was cut has more than the size of a page by itself. So the page ends before any row that it has left out.
	sizes := rowSizes(free, blocked)
	size := 0
	for i, row := range rows[:min(limit, len(rows))] {
		size += sizes[row.Number]
		if size > occurrence.MaxPageBytes {
			return rows[:i+1], true, nil
		}
	}
	return rows[:min(limit, len(rows))], false, nil
}

// rowSizes returns the sizes of jobs of one queue by their numbers, as [driver.Query].MaxBytes counts them.
func rowSizes(reads ...*table.Read[schema.OccurrenceRow]) map[uint64]int {
	sizes := map[uint64]int{}
	for _, read := range reads {
		for i := range read.Found.Len() {
			sizes[read.Row(i).Number] = driver.BytesOf(read.Found.Row(i)...)
		}
	}
	return sizes
}

// listAll returns a page of a queue in the order of the numbers.
func (q *Queues) listAll(ctx context.Context, req occurrence.ListOccurrences, known jobqueue.View, after uint64, limit int) (occurrence.Page, error) {
	page := occurrence.Page{Occurrences: []occurrence.Occurrence{}}
	for key := range known.Scopes {
		for more := true; more; {
			read := table.Find(occurrencesAfter, schema.OccurrenceRow{Queue: key, Item: queuerules.Item{Occurrence: occurrence.Occurrence{Number: after}}})
			read.Limit = limit
			if err := q.db.Read(ctx, &read.Read); err != nil {
				return occurrence.Page{}, err
			}
			more = read.Found.Len() == limit || read.Read.Cut()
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
			if more && read.Read.Cut() && len(page.Occurrences) > 0 {
				page.Next = fmt.Sprintf("0.0.%d", after)
				return page, nil
			}
		}
	}
	return page, nil
}
