package jobprune

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Nothing refers to most jobs: they have a generated id and no receipt, and are no flows. A [driver.Purger] deletes
// both rows of such a job without reading or locking them first:
//
//  1. It leaves out the jobs that have receipts. A job gets no further step unless it runs again, which step 3 notices.
//  2. It purges the rows of those ids that are generated.
//  3. It purges the jobs of these ids. If one is locked or has changed since it was found, it rolls everything back.
//
// The next transaction gets what is left. A purge never waits, so its order of locking does not matter.

const purgedColumns = "number phase at"

var (
	purgeID    = table.NewQuery(schema.IDTable, "queue_key occurrence_id", "", table.Locked, table.SkipLocked, table.Show("number"))
	purgeJob   = table.NewQuery(schema.OccurrenceTable, "queue_key number", "", table.Locked, table.SkipLocked, table.Show(purgedColumns))
	purgeEnded = table.With(endedAfter, table.Locked, table.SkipLocked, table.Show(purgedColumns))

	receiptsOfNamespace = table.NewQuery(schema.EffectReceiptTable, "event_store namespace", "occurrence", table.Show("occurrence"))
	receiptOfJob        = table.With(schema.EffectReceiptsOf, table.Show("occurrence"))
)

// leastInRange is the number of jobs from which a range is worth a statement of its own.
const leastInRange = 16

var errJobChanged = errors.New("engine: a job has changed since pruning has found it")

// mayBePlain reports whether the row of a job shows nothing that refers to it.
func mayBePlain(row *schema.OccurrenceRow) bool {
	return jobstep.IsRandomID(row.IdempotencyID) && !jobstep.IsFlow(row.Trigger) && row.UniqueKey == "" && row.GivenUpAt.IsZero()
}

// purge deletes the plain jobs among some that [pruner.findOldest] has found, and leaves the others.
func (b *pruneBatch) purge(ctx context.Context, tx driver.Purger, rows []schema.OccurrenceRow) error {
	isWorthTrying, err := b.sampleIDs(ctx, tx, rows)
	if err != nil || len(isWorthTrying) == 0 {
		return err
	}
	plain := make(map[string]*schema.OccurrenceRow, len(rows))
	for i := range rows {
		if row := &rows[i]; isWorthTrying[row.Trigger] && mayBePlain(row) {
			plain[b.idOf(*row)] = row
		}
	}
	if err := b.dropJobsWithReceipts(ctx, tx, plain); err != nil || len(plain) == 0 {
		return err
	}
	keys := make([]schema.IDRow, 0, len(plain))
	for id, row := range plain {
		keys = append(keys, schema.IDRow{Queue: row.Queue, ID: schema.IDOf(id)})
	}
	slices.SortFunc(keys, func(a, b schema.IDRow) int { return bytes.Compare(a.ID[:], b.ID[:]) })
	ids := table.Find(purgeID, keys...)
	isGenerated := table.AtMost(schema.IDTable, "is_generated", int64(1)) // the other ids have no value there
	if err := tx.Purge(ctx, ids.Purge(isGenerated)); err != nil || ids.Found.Len() == 0 {
		return err
	}
	isGone := make(map[uint64]bool, ids.Found.Len())
	for id := range ids.Each {
		isGone[id.Number] = true
	}
	for i := range rows {
		if isGone[rows[i].Number] {
			b.done = append(b.done, rows[i].Number)
		} else {
			b.left = append(b.left, rows[i])
		}
	}
	b.deletions = len(b.done)
	b.hasPurged = true
	return purgeJobs(ctx, tx, rows, isGone)
}

// sampleIDs returns the triggers whose first job that may be plain has a generated id. A program's own ids can have the
// same form, and a purge would then look each of them up in vain.
func (p *pruner) sampleIDs(ctx context.Context, db driver.Reader, rows []schema.OccurrenceRow) (map[string]bool, error) {
	samples := table.Find(jobqueue.NumberByID)
	triggerOf := map[uint64]string{}
	isSampled := map[string]bool{}
	for i := range rows {
		if row := &rows[i]; !isSampled[row.Trigger] && mayBePlain(row) {
			isSampled[row.Trigger] = true
			triggerOf[row.Number] = row.Trigger
			samples.Add(schema.IDRow{Queue: row.Queue, ID: schema.IDOf(p.idOf(*row))})
		}
	}
	if len(triggerOf) == 0 {
		return nil, nil
	}
	err := db.Read(ctx, &samples.Read)
	isGenerated := map[string]bool{}
	for id := range samples.Each {
		if id.IsGenerated {
			isGenerated[triggerOf[id.Number]] = true
		}
	}
	return isGenerated, err
}

func (p *pruner) dropJobsWithReceipts(ctx context.Context, db driver.Reader, jobs map[string]*schema.OccurrenceRow) error {
	if len(jobs) == 0 {
		return nil
	}
	if !p.scope.Application {
		first := table.Find(receiptsOfNamespace, receipt.Receipt{Key: receipt.Key{Namespace: jobstep.Namespace(p.scope)}})
		first.Limit = 1
		if err := db.Read(ctx, &first.Read); err != nil || first.Found.Len() == 0 {
			return err
		}
	}
	ranges, err := jobqueue.RangesOfJobs(ctx, db, p.scope, slices.Collect(maps.Keys(jobs)))
	if err != nil {
		return err
	}
	firsts := table.Find(receiptOfJob)
	firsts.Limit = 1
	for _, key := range ranges {
		firsts.Add(receipt.Receipt{Key: key})
	}
	err = db.Read(ctx, &firsts.Read)
	for r := range firsts.Each {
		delete(jobs, r.Key.Occurrence)
	}
	return err
}

// purgeJobs deletes exactly the rows with some numbers, as they were found. Those of a trigger are a range of the due
// index, unless one of them stays.
func purgeJobs(ctx context.Context, tx driver.Purger, rows []schema.OccurrenceRow, numbers map[uint64]bool) error {
	ofTrigger := map[string][]*schema.OccurrenceRow{}
	endedAt := make(map[any]int64, len(numbers))
	for i := range rows {
		row := &rows[i]
		ofTrigger[row.Trigger] = append(ofTrigger[row.Trigger], row)
		if numbers[row.Number] {
			endedAt[int64(row.Number)] = row.At
		}
	}
	byKey := table.Find(purgeJob)
	reads := []*table.Read[schema.OccurrenceRow]{byKey}
	purges := []driver.Purge{byKey.Purge()}
	for _, run := range ofTrigger {
		stays := func(row *schema.OccurrenceRow) bool { return !numbers[row.Number] }
		if len(run) < leastInRange || slices.ContainsFunc(run, stays) {
			for _, row := range slices.DeleteFunc(run, stays) {
				byKey.Add(*row)
			}
			continue
		}
		before := *run[0]
		before.Number--
		read := table.Find(purgeEnded, before)
		read.Limit = len(run)
		reads = append(reads, read)
		purges = append(purges, read.Purge(table.AtMost(schema.OccurrenceTable, "at", run[len(run)-1].At)))
	}
	if err := tx.Purge(ctx, purges...); err != nil {
		return err
	}
	purged := 0
	for _, read := range reads {
		for i := range read.Found.Len() { // decoding would allocate a whole job for the three purgedColumns
			row := read.Found.Row(i)
			if at, isMeant := endedAt[row[0]]; !isMeant || row[1] != int64(rows[0].Phase) || row[2] != at {
				return errJobChanged
			}
			purged++
		}
	}
	if purged != len(numbers) {
		return errJobChanged
	}
	return nil
}
