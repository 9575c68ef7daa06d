package flows

import (
	"cmp"
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	receiptByKey = table.NewQuery(schema.EffectReceiptTable, "event_store namespace occurrence effect", "", table.Confirmed)
	numberByID   = table.With(jobqueue.NumberByID, table.Show("queue_key occurrence_id number"))
	childState   = table.With(schema.OccurrenceAt, table.Show("queue_key number phase acts"))
)

// queueKeys are the keys of queues. One that does not exist, or is not known, has 0.
type queueKeys map[countersign.Scope]int64

// find returns the read that [queueKeys.correct] needs.
func (keys queueKeys) find() *table.Read[schema.QueueRow] {
	queues := table.Find(schema.QueueByScope)
	for scope := range keys {
		queues.Add(schema.QueueRow{Scope: scope})
	}
	return queues
}

// correct reports whether the keys were right. They are not if they were unknown, or are those of a dropped namespace.
func (keys queueKeys) correct(known *txn.RowCache, queues *table.Read[schema.QueueRow]) (wereRight bool) {
	txn.Remember(known, queues)
	actual := queueKeys{}
	for row := range queues.Each {
		actual[row.Scope] = row.Key
	}
	wereRight = true
	for scope, key := range keys {
		wereRight = wereRight && key == actual[scope]
		keys[scope] = actual[scope]
	}
	return wereRight
}

// recall adds a queue with the key that it had when it was seen last.
func (keys queueKeys) recall(known *txn.RowCache, scope countersign.Scope) {
	if _, isAsked := keys[scope]; !isAsked {
		keys[scope], _ = txn.RecallKey(known, schema.QueueByScope, schema.QueueRow{Scope: scope})
	}
}

// read has steps 2 to 4 of a batch.
//
// It first trusts the keys that the queues had when they were seen last. A job that is found under such a key confirms it, unless
// the database drops a namespace in several transactions, which leave jobs behind for a while.
func (b *batch) read(ctx context.Context, tx driver.Tx) error {
	keys := queueKeys{}
	for _, f := range b.flows {
		keys.recall(b.rows, f.scope)
	}
	for checksKeys := b.hasSlowDrops; ; checksKeys = true {
		numbers, err := b.readNumbers(ctx, tx, keys)
		if err != nil {
			return err
		}
		jobs, locked := b.findJobs(keys, numbers)
		receipts := b.findReceipts()
		queues := table.Find(schema.QueueByScope)
		if checksKeys {
			queues = keys.find()
		}
		if err := tx.Read(ctx, &jobs.Read, &queues.Read, &receipts.Read, b.drops.Read()); err != nil {
			return err
		}
		areKeysRight := jobs.Found.Len() == len(b.flows)
		if checksKeys {
			areKeysRight = keys.correct(b.rows, queues)
		}
		if !areKeysRight {
			continue
		}
		for row := range jobs.Each {
			for _, f := range locked[jobqueue.KeyOf(row)] {
				f.setJob(row)
			}
		}
		for r := range receipts.Each {
			b.byID[r.Key.Occurrence].addReceipt(r)
		}
		return b.readChildren(ctx, tx)
	}
}

// readNumbers finds the jobs that are known only by their ids.
func (b *batch) readNumbers(ctx context.Context, tx driver.Tx, keys queueKeys) (map[[32]byte]uint64, error) {
	ids := table.Find(numberByID)
	for _, f := range b.flows {
		if f.number == 0 && keys[f.scope] != 0 {
			ids.Add(schema.IDRow{Queue: keys[f.scope], ID: schema.IDOf(f.id)})
		}
	}
	numbers := map[[32]byte]uint64{}
	if ids.LookUps.Len() == 0 {
		return numbers, nil
	}
	err := tx.Read(ctx, &ids.Read)
	for row := range ids.Each {
		numbers[row.ID] = row.Number
	}
	return numbers, err
}

// findJobs returns the read that locks the jobs, and the flows that expect each of them.
func (b *batch) findJobs(keys queueKeys, numbers map[[32]byte]uint64) (*table.Read[schema.OccurrenceRow], map[jobqueue.JobKey][]*openFlow) {
	locked := make(map[jobqueue.JobKey][]*openFlow, len(b.flows))
	order := make([]jobqueue.JobKey, 0, len(b.flows))
	for _, f := range b.flows {
		key := jobqueue.JobKey{Queue: keys[f.scope], Number: f.number}
		if key.Number == 0 {
			key.Number = numbers[schema.IDOf(f.id)]
		}
		if key.Queue == 0 || key.Number == 0 {
			continue
		}
		if locked[key] == nil {
			order = append(order, key)
		}
		locked[key] = append(locked[key], f)
	}
	slices.SortFunc(order, func(x, y jobqueue.JobKey) int {
		return cmp.Or(cmp.Compare(x.Queue, y.Queue), cmp.Compare(x.Number, y.Number))
	})
	jobs := table.Find(jobqueue.LockOccurrence)
	for _, key := range order {
		jobs.Add(schema.OccurrenceRowAt(key.Queue, key.Number))
	}
	return jobs, locked
}

// findReceipts returns the read for single receipts.
func (b *batch) findReceipts() *table.Read[receipt.Receipt] {
	receipts := table.Find(receiptByKey)
	for _, f := range b.flows {
		if f.asksHead {
			receipts.Add(receipt.Receipt{Key: f.key(jobstep.FlowHead, flowstore.HeadName)})
		}
		for _, key := range f.asked {
			receipts.Add(receipt.Receipt{Key: key})
		}
	}
	return receipts
}

func (f *openFlow) setJob(row schema.OccurrenceRow) {
	job := row.ToItem(f.scope)
	if job.ID != f.id || !jobstep.IsFlow(job.Trigger) {
		return
	}
	f.job = job
	f.queue = row.Queue
	f.isPruned = row.Phase > schema.Pruned
}

func (f *openFlow) addReceipt(r receipt.Receipt) {
	txn.Put(&f.receipts, r.Key.Effect, r)
	kind, _, _ := jobstep.Parse(r.Key.Effect)
	var err error
	switch {
	case len(r.Response) == 0: // it was erased, so the job has ended
	case kind == jobstep.FlowHead:
		f.head, err = flowstore.DecodeHead(r)
	case kind == jobstep.FlowStep:
		var step flowstore.Step
		step, err = flowstore.DecodeStep(r)
		txn.Put(&f.steps, step.Key(), &step)
	case kind == jobstep.FlowClosing:
		var closing flowstore.Closing
		closing, err = flowstore.DecodeClosing(r)
		txn.Put(&f.closings, closing.Signal, closing.Step)
	case kind == jobstep.FlowRound:
		f.round, err = flowstore.DecodeAs[flowstore.Round](r)
	case kind == jobstep.FlowClosed:
		var closed flowstore.Closed
		closed, err = flowstore.DecodeAs[flowstore.Closed](r)
		txn.Put(&f.closed, closed.Signal, closed)
	case kind == jobstep.FlowOvertaken:
		f.overtaken = new(flowstore.Cancellation)
		*f.overtaken, err = flowstore.DecodeAs[flowstore.Cancellation](r)
	}
	if err != nil {
		f.damage = &store.UnusableError{Reason: "a flow's history can't be read", Err: err}
	}
}

// readHistories reads the whole histories that operations have asked for, and their further reads.
func (b *batch) readHistories(ctx context.Context, tx driver.Tx) error {
	var reads []*roundRead
	for _, f := range b.flows {
		if f.needsHistory && f.exists() {
			reads = append(reads, &roundRead{scope: f.scope, job: f.id, round: f.round})
		}
	}
	if len(reads) == 0 && len(b.laterReads) == 0 {
		return nil
	}
	if err := unbounded.read(ctx, tx, reads, b.laterReads...); err != nil {
		return err
	}
	for _, read := range reads {
		b.byID[read.job].addHistory(read.receipts)
	}
	return nil
}

func (f *openFlow) addHistory(receipts []receipt.Receipt) {
	for _, r := range receipts {
		f.addReceipt(r)
		kind, _, _ := jobstep.Parse(r.Key.Effect)
		if kind == jobstep.FlowSignal && len(r.Response) > 0 && !flowstore.IsTakenSignal(r) {
			signal, _ := flowstore.DecodeSignal(r) // a damaged one counts as unread
			f.signals = append(f.signals, signal)
		}
	}
}

// readChildren reads the jobs of the unfinished children that flows are about to wait for. It does not lock them: a
// child that ends by itself locks its parent, and so does an operator.
func (b *batch) readChildren(ctx context.Context, tx driver.Tx) error {
	jobs := table.Find(childState)
	parents := map[jobqueue.JobKey]*openFlow{}
	for _, f := range b.flows {
		for _, name := range f.awaited {
			step := f.steps[name]
			if f.exists() && step != nil && step.Child != nil && step.Outcome == nil {
				parents[jobqueue.JobKey{Queue: f.queue, Number: step.Child.Number}] = f
				jobs.Add(schema.OccurrenceRowAt(f.queue, step.Child.Number))
			}
		}
	}
	if len(parents) == 0 {
		return nil
	}
	err := tx.Read(ctx, &jobs.Read)
	for row := range jobs.Each {
		txn.Put(&parents[jobqueue.KeyOf(row)].children, row.Number, row)
	}
	return err
}
