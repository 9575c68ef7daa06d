package flows

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Two kinds of receipts outlast the deletion of their round, and would let a flow grow for as long as it runs. Retention trims them:
//
//   - The id of a taken signal is deleted when it is old.
//   - The step of a child is deleted when the child is, which is only after its descendants. Until then the step loses an outcome that has
//     come after the deletion of its round.
//
// No run reads either of them.

var (
	lockJobIfFree = table.With(schema.OccurrenceAt, table.Locked, table.SkipLocked, table.Show("queue_key number trigger_id phase idempotency_id"))
	someReceipts  = table.With(receiptByKey, table.MaxBytes(bytesAtOnce))
)

// A Running flow is an unfinished one, with the keys of some of its receipts in their order.
type Running struct {
	Scope countersign.Scope
	Job   jobqueue.JobKey
	Keys  []receipt.Key
}

func (f Running) lookUp(kind jobstep.Kind, name string) receipt.Receipt {
	return receipt.Receipt{Key: jobstep.Key(f.Scope, f.id(), kind, name)}
}

func (f Running) id() string { return f.Keys[0].Occurrence }

// Trim deletes what some flows no longer need among the given receipts. The ids of signals are old if their rounds had ended by cut.
func Trim(ctx context.Context, db driver.Driver, running []Running, cut time.Time, unknown func(error) error) error {
	found, err := findTrimmings(ctx, db, running, cut)
	if err != nil || len(found.flows) == 0 {
		return err
	}
	return txn.Run(ctx, db, func(ctx context.Context, tx driver.Tx) error {
		locked, err := lockIfFree(ctx, tx, found.flows)
		if err != nil {
			return err
		}
		t, err := findTrimmings(ctx, tx, locked, cut) // another process can have deleted an id, and a sender used it again
		if err != nil {
			return err
		}
		return t.write(ctx, tx)
	}, unknown)
}

// lockIfFree returns the flows that it has locked. The others wait for the next pass, because a handler can hold a lock for long.
func lockIfFree(ctx context.Context, tx driver.Tx, running []Running) (locked []Running, err error) {
	jobs := table.Find(lockJobIfFree)
	for _, f := range running {
		jobs.Add(schema.OccurrenceRowAt(f.Job.Queue, f.Job.Number))
	}
	if err := tx.Read(ctx, &jobs.Read); err != nil {
		return nil, err
	}
	rows := map[jobqueue.JobKey]schema.OccurrenceRow{}
	for row := range jobs.Each {
		rows[jobqueue.KeyOf(row)] = row
	}
	for _, f := range running {
		// An erasure or pruning can be reading the history of a flow that has ended.
		if row, isLocked := rows[f.Job]; isLocked && row.Phase < schema.Completed && row.ToItem(f.Scope).ID == f.id() {
			locked = append(locked, f)
		}
	}
	return locked, nil
}

// trimmings are what [Trim] changes.
type trimmings struct {
	flows []Running // with the keys of the receipts that change

	deleted  []receipt.Receipt
	replaced []receipt.Receipt
}

// A keptChild is the step of a child whose round is deleted.
type keptChild struct {
	emptied    receipt.Receipt
	hasContent bool
	id         schema.IDRow
}

func findTrimmings(ctx context.Context, db driver.Reader, running []Running, cut time.Time) (t trimmings, err error) {
	candidates, err := findCandidates(ctx, db, running)
	if err != nil {
		return t, err
	}
	byID := map[string]Running{}
	for _, f := range running {
		byID[f.id()] = f
	}
	var children []keptChild
	ids := table.Find(numberByID)
	err = eachByKey(ctx, db, candidates, func(r receipt.Receipt) {
		if kind, _, _ := jobstep.Parse(r.Key.Effect); kind == jobstep.FlowSignal {
			if flowstore.IsTakenSignal(r) && !r.RecordedAt.After(cut) {
				t.deleted = append(t.deleted, r)
			}
		} else if child, isChild := keptChildOf(byID[r.Key.Occurrence], r); isChild {
			children = append(children, child)
			ids.Add(child.id)
		}
	})
	if err == nil && len(children) > 0 {
		err = db.Read(ctx, &ids.Read)
	}
	if err != nil {
		return t, err
	}
	t.addChildren(children, ids.Rows())
	t.addFlows(running)
	return t, nil
}

// findCandidates returns the keys of the signals of the flows that have continued, and of their steps before the previous round.
func findCandidates(ctx context.Context, db driver.Reader, running []Running) (candidates []receipt.Receipt, err error) {
	if len(running) == 0 {
		return nil, nil
	}
	rounds := table.Find(receiptByKey)
	for _, f := range running {
		rounds.Add(f.lookUp(jobstep.FlowRound, flowstore.HeadName))
	}
	if err := db.Read(ctx, &rounds.Read); err != nil {
		return nil, err
	}
	numbers := map[string]int{}
	for r := range rounds.Each {
		numbers[r.Key.Occurrence] = roundOf(r).Number
	}
	for _, f := range running {
		current := numbers[f.id()]
		for _, key := range f.Keys {
			kind, name, _ := jobstep.Parse(key.Effect)
			round, _ := flowstore.ParseStepKey(name)
			isOldStep := kind == jobstep.FlowStep && round < current-1 && name != flowstore.ContinuedName
			if isOldStep || (kind == jobstep.FlowSignal && current > 1) {
				candidates = append(candidates, receipt.Receipt{Key: key})
			}
		}
	}
	return candidates, nil
}

// eachByKey visits those of some receipts that exist.
func eachByKey(ctx context.Context, db driver.Reader, keys []receipt.Receipt, visit func(receipt.Receipt)) error {
	for len(keys) > 0 {
		read := table.Find(someReceipts, keys...)
		if err := db.Read(ctx, &read.Read); err != nil {
			return err
		}
		for r := range read.Each {
			at := slices.IndexFunc(keys, func(asked receipt.Receipt) bool { return asked.Key == r.Key })
			if at < 0 {
				return txn.UnaskedRow(&read.Read, r.Key.Effect)
			}
			keys = keys[at+1:]
			visit(r)
		}
		if !read.Read.Cut() {
			break
		}
	}
	return nil
}

func keptChildOf(f Running, r receipt.Receipt) (_ keptChild, isChild bool) {
	step, err := flowstore.DecodeStep(r)
	if err != nil || step.Child == nil { // Verify reports it
		return keptChild{}, false
	}
	job := flowstore.ChildOf(f.Scope, f.id(), step).Job()
	child := keptChild{emptied: r, hasContent: step.Bytes() > 0, id: schema.IDRow{Queue: f.Job.Queue, ID: schema.IDOf(job)}}
	if child.hasContent {
		step.Outcome = &flowstore.Outcome{}
		child.emptied.Response, _ = json.Marshal(step) // it was JSON before
	}
	return child, true
}

func (t *trimmings) addChildren(children []keptChild, stored []schema.IDRow) {
	isStored := map[[32]byte]bool{}
	for _, id := range stored {
		isStored[id.ID] = true
	}
	for _, child := range children {
		switch {
		case !isStored[child.id.ID]:
			t.deleted = append(t.deleted, child.emptied)
		case child.hasContent:
			t.replaced = append(t.replaced, child.emptied)
		}
	}
}

func (t *trimmings) addFlows(running []Running) {
	changed := map[string][]receipt.Key{}
	for _, some := range [][]receipt.Receipt{t.deleted, t.replaced} {
		for _, r := range some {
			changed[r.Key.Occurrence] = append(changed[r.Key.Occurrence], r.Key)
		}
	}
	for _, f := range running {
		if keys := changed[f.id()]; len(keys) > 0 {
			slices.SortFunc(keys, compareKeys)
			f.Keys = keys
			t.flows = append(t.flows, f)
		}
	}
}

func (t trimmings) write(ctx context.Context, tx driver.Tx) error {
	replaced := table.Put(schema.EffectReceiptTable, t.replaced...)
	return tx.Write(ctx, replaced.Write, table.Delete(schema.EffectReceiptTable, t.deleted...).Write)
}
