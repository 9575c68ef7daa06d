package jobprune

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A sweep goes through the pruned jobs in the order of the due index, which has them by the time of their end. It needs a position,
// because some of them stay.

var (
	queueTriggersAfter = table.NewQuery(schema.QueueTriggerTable, "", "queue_key trigger_id", table.Show("queue_key trigger_id"))
	prunedPhases       = []schema.Phase{schema.Completed + schema.Pruned, schema.Cancelled + schema.Pruned}
)

// A SweepPosition is the last entry of the due index that a sweep has passed. Without a phase, it has passed the whole trigger.
type SweepPosition struct {
	Queue   int64        `json:"-"`
	Trigger string       `json:"-"`
	Phase   schema.Phase `json:"phase,omitzero"`
	At      int64        `json:"at,omitzero"`
	Number  uint64       `json:"number,omitzero"`
}

// A SweepStep is what one step of a sweep has done.
type SweepStep struct {
	Deleted int
	Next    SweepPosition
	End     bool
}

// DeleteIDs looks at the next pruned jobs that had ended by cut, at most limit, and deletes their rows if it can.
func DeleteIDs(ctx context.Context, h *txn.Handle, after SweepPosition, cut time.Time, limit int) (SweepStep, error) {
	s := sweep{handle: h, cut: cut.UnixMicro(), expiresIDs: true}
	return s.step(ctx, after, limit)
}

// DeleteLeftChildren is like [DeleteIDs] for the pruned children of pruned flows, at any age. It is for the backfill.
func DeleteLeftChildren(ctx context.Context, h *txn.Handle, after SweepPosition, limit int) (SweepStep, error) {
	return sweep{handle: h, cut: math.MaxInt64}.step(ctx, after, limit)
}

type sweep struct {
	handle     *txn.Handle
	cut        int64
	expiresIDs bool // else it looks only at children
}

func (s sweep) step(ctx context.Context, after SweepPosition, limit int) (SweepStep, error) {
	for triggers := 10; triggers <= table.PageRows; triggers *= 10 {
		page := table.Find(queueTriggersAfter, schema.QueueTriggerRow{Queue: after.Queue, Trigger: after.Trigger})
		page.Limit = triggers
		if err := s.handle.DB.Read(ctx, &page.Read); err != nil {
			return SweepStep{}, err
		}
		rows, err := s.readNext(ctx, s.rangesAfter(after, page.Rows()), limit)
		if err != nil {
			return SweepStep{}, err
		}
		if len(rows) > 0 {
			return s.delete(ctx, rows)
		}
		if page.Found.Len() < triggers {
			return SweepStep{End: true}, nil
		}
		last := page.Row(triggers - 1)
		after = SweepPosition{Queue: last.Queue, Trigger: last.Trigger}
	}
	return SweepStep{Next: after}, nil
}

// rangesAfter returns the look-ups for the rest of a position's trigger, and for the triggers that follow it.
func (s sweep) rangesAfter(after SweepPosition, following []schema.QueueTriggerRow) (lookUps []schema.OccurrenceRow) {
	add := func(t schema.QueueTriggerRow, phase schema.Phase, at int64, number uint64) {
		if s.expiresIDs || jobstep.IsFlow(t.Trigger) {
			lookUp := t.In(phase)
			lookUp.At = at
			lookUp.Number = number
			lookUps = append(lookUps, lookUp)
		}
	}
	current := schema.QueueTriggerRow{Queue: after.Queue, Trigger: after.Trigger}
	for _, phase := range prunedPhases {
		switch {
		case phase == after.Phase:
			add(current, phase, after.At, after.Number)
		case phase > after.Phase && after.Phase != 0:
			add(current, phase, math.MinInt64, math.MaxInt64)
		}
	}
	for _, t := range following {
		for _, phase := range prunedPhases {
			add(t, phase, math.MinInt64, math.MaxInt64)
		}
	}
	return lookUps
}

// readNext returns the old jobs of the first range that has any.
func (s sweep) readNext(ctx context.Context, ranges []schema.OccurrenceRow, limit int) ([]schema.OccurrenceRow, error) {
	firsts, err := s.read(ctx, ranges, 1)
	if err != nil || len(firsts) == 0 {
		return nil, err
	}
	first := slices.IndexFunc(ranges, func(r schema.OccurrenceRow) bool {
		return r.QueueTrigger() == firsts[0].QueueTrigger() && r.Phase == firsts[0].Phase
	})
	if first < 0 {
		return nil, txn.UnaskedRow(&table.Find(endedAfter).Read, firsts[0].Trigger)
	}
	rows, err := s.read(ctx, ranges[first:first+1], limit)
	if len(rows) == 0 { // another process has deleted them, and the later ranges must not be passed over
		return firsts[:1], err
	}
	return rows, err
}

func (s sweep) read(ctx context.Context, ranges []schema.OccurrenceRow, limit int) ([]schema.OccurrenceRow, error) {
	if len(ranges) == 0 {
		return nil, nil
	}
	read := table.Find(endedAfter, ranges...)
	read.Limit = limit
	read.Until = slices.Repeat([]int64{s.cut}, len(ranges))
	err := s.handle.DB.Read(ctx, &read.Read)
	return slices.DeleteFunc(read.Rows(), func(row schema.OccurrenceRow) bool { return row.At > s.cut }), err
}

// delete deletes those jobs of one range that it can.
func (s sweep) delete(ctx context.Context, rows []schema.OccurrenceRow) (SweepStep, error) {
	last := rows[len(rows)-1]
	step := SweepStep{Next: SweepPosition{last.Queue, last.Trigger, last.Phase, last.At, last.Number}}
	rows = slices.DeleteFunc(rows, func(row schema.OccurrenceRow) bool {
		_, isChild := parentOf(row)
		return !s.expiresIDs && !isChild
	})
	if len(rows) == 0 {
		return step, nil
	}
	queue := table.Find(jobqueue.QueueByKey, schema.QueueRow{Key: last.Queue})
	if err := s.handle.DB.Read(ctx, &queue.Read); err != nil || queue.Found.Len() == 0 {
		return step, err
	}
	p := newPruner(s.handle, queue.Row(0).Scope, s.cut)
	if s.expiresIDs {
		p.idCut = s.cut
	} else {
		p.cut = math.MinInt64 // no policy says that a job is old, so only a pruned parent frees its children
		p.sparesErased = true
	}
	rows, err := p.withoutEffects(ctx, rows)
	if err != nil {
		return step, err
	}
	err = p.prune(ctx, rows)
	step.Deleted = p.deleted
	return step, err
}

// withoutEffects leaves out the jobs that have effect receipts. They stay for ever, and every pass would lock them.
func (p *pruner) withoutEffects(ctx context.Context, rows []schema.OccurrenceRow) ([]schema.OccurrenceRow, error) {
	ids := make([]string, len(rows))
	for i, row := range rows {
		ids[i] = p.idOf(row)
	}
	hasEffects, err := findEffects(ctx, p.handle.DB, p.scope, ids)
	return slices.DeleteFunc(rows, func(row schema.OccurrenceRow) bool { return hasEffects[p.idOf(row)] }), err
}
