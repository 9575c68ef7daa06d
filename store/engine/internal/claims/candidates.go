package claims

import (
	"context"
	"slices"
	"time"

	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// readCandidates locks the triggers, and reads the beginning of what is due.
func (c *claim) readCandidates(ctx context.Context, tx driver.Tx) error {
	locked := jobqueue.LockQueueTrigger.Find()
	if c.request.Wait > 0 { // a caller that can wait tries again later, and keeps no connection meanwhile
		locked = queueTriggerIfNotHeld.Find()
	}
	compensated := c.findCompensated()
	reads := []*driver.Read{&locked.Read, &compensated.Read}
	windows := map[int]*table.Read[schema.OccurrenceRow]{}
	for _, l := range c.queueTriggers {
		locked.Add(l.QueueTriggerRow)
		if windows[l.window] == nil {
			read := dueBehind.Find()
			read.Limit = l.window
			windows[l.window] = read
			reads = append(reads, &read.Read)
		}
		for _, p := range l.phases {
			windows[l.window].Add(l.floors.lookUp(l.QueueTriggerRow, p))
		}
	}
	if err := tx.Read(ctx, reads...); err != nil {
		return err
	}
	held := map[*claimTrigger]bool{}
	defined := schema.QueueTriggerTable.Put()
	for row := range locked.Each {
		if lacksDefinition(row, c.request) {
			row = withDefinition(row, c.request.Definitions[row.Trigger], c.now)
			defined.Add(row)
		}
		l := c.queueTrigger(row.Key())
		l.QueueTriggerRow = row
		l.stored = row.Leases
		l.firstWaiting = map[string]uint64{}
		l.seen = map[uint64]schema.DueIndexEntry{}
		l.cut = map[schema.Phase]queuerules.Candidate{}
		l.rule = queuerules.Lane{Settings: queuerules.WithDefaults(row.Settings), Live: row.Leases, LiveKeys: map[string]bool{}, FirstOf: map[string]uint64{}}
		l.rule.Admit = func(candidate queuerules.Candidate) bool { return c.admit(l, candidate) }
		var untilToken time.Duration
		l.rule.Tokens, untilToken = row.Bucket().Tokens(c.now)
		if untilToken > 0 {
			c.retry = min(c.retry, untilToken)
		}
		held[l] = true
	}
	if defined.Rows.Len() > 0 {
		if err := tx.Write(ctx, defined.Write); err != nil {
			return err
		}
	}
	c.dropMissing(compensated)
	c.skipped = c.skipped || len(held) < len(c.queueTriggers)
	c.queueTriggers = slices.DeleteFunc(c.queueTriggers, func(l *claimTrigger) bool {
		return !held[l] || (l.compensated != nil && !held[l.compensated])
	})
	c.shareLimits()
	for _, read := range windows {
		c.addCandidates(read)
	}
	return c.readLimits(ctx, tx)
}

func (c *claim) addCandidates(read *table.Read[schema.OccurrenceRow]) {
	type lookUp struct {
		queueTrigger *claimTrigger
		phase        schema.Phase
	}
	found := map[lookUp]int{}
	for row := range read.Each {
		l := c.queueTrigger(row.QueueTrigger())
		if l == nil || row.IsBlocked() || row.Phase != schema.Ready && row.At > c.now.UnixMicro() {
			continue
		}
		candidate := queuerules.Candidate{Number: row.Number, Priority: row.Priority, OrderKey: row.OrderKey, Attempt: row.CountedAttempts()}
		candidate.IsCompensation = l.compensated != nil
		of := lookUp{l, row.Phase}
		found[of]++
		if found[of] == l.window {
			l.cut[row.Phase] = candidate
		}
		if !l.passed[row.Number] {
			l.rule.Candidates = append(l.rule.Candidates, candidate)
			l.seen[row.Number] = row.Entry()
		}
	}
}
