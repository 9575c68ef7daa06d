package flows

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
)

// This file imitates the senders and the workers of release 1d212f7b, which knows nothing of long flows. Today's code makes their
// requests, and an oldDriver takes out of the writes what that release would not write. The imitated worker runs no step: a test with
// the real release is in internal/testing/release.

type oldDriver struct {
	driver.Driver
	leavesJob bool // it writes only receipts
}

func (d oldDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return d.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return body(ctx, oldTx{tx, d.leavesJob}) })
}

type oldTx struct {
	driver.Tx
	leavesJob bool
}

func (tx oldTx) Write(ctx context.Context, writes ...driver.Write) error {
	var kept []driver.Write
	for _, write := range writes {
		switch {
		case write.Len() == 0:
		case write.Table.Name == "effect_receipts":
			old, err := asOldReceipts(write)
			if err != nil {
				return err
			}
			kept = append(kept, old)
		case !tx.leavesJob:
			kept = append(kept, write)
		}
	}
	return tx.Tx.Write(ctx, kept...)
}

// asOldReceipts leaves out the kinds of receipts that the release lacks, and the fields of the head that it drops.
func asOldReceipts(write driver.Write) (old driver.Write, err error) {
	column := func(name string) int {
		return slices.IndexFunc(write.Table.Columns, func(c driver.Column) bool { return c.Name == name })
	}
	old = driver.Write{Change: write.Change, Rows: driver.Rows{Width: write.Width}}
	for i := range write.Len() {
		effect, _ := write.Row(i)[column("effect")].(string)
		kind, _, _ := jobstep.Parse(effect)
		if kind != jobstep.FlowHead && kind != jobstep.FlowStep && kind != jobstep.FlowSignal {
			continue
		}
		row := old.Add()
		copy(row, write.Row(i))
		if kind != jobstep.FlowHead {
			continue
		}
		text, _ := row[column("response")].([]byte)
		if row[column("response")], err = asOldHead(text); err != nil {
			return old, err
		}
	}
	return old, nil
}

func asOldHead(text []byte) ([]byte, error) {
	var h flowstore.Head
	if err := json.Unmarshal(text, &h); err != nil {
		return nil, err
	}
	old := flowstore.Head{
		Steps: h.Steps, Signals: h.Signals, Retries: h.Retries, Cancel: h.Cancel, IsIrreversible: h.IsIrreversible, Undoing: h.Undoing, End: h.End,
	}
	if w := h.Wait; w != nil {
		old.Wait = &flowstore.Waiting{Epoch: w.Epoch, For: w.For, Sleep: w.Sleep, Signal: w.Signal, Missing: w.Missing, HeldChild: w.HeldChild}
	}
	return json.Marshal(old)
}

// asOldSender sends a signal that gets no entry in the inbox, and wakes the flow only if its wait has that one name.
func (w *world) asOldSender(b *flowBooks, g *signal, send func(context.Context, occurrence.Queue) error) error {
	wait := currentWait(b.job, w.historyOf(b))
	g.mayBeMissed = wait == nil || wait.Signal != g.name
	w.show("the next sender has the old release")
	db := oldDriver{Driver: engine.DriverOf(w.db.Store), leavesJob: g.mayBeMissed}
	return send(w.ctx, engine.New(db, engine.Options{BusyTimeout: time.Hour}))
}

func (w *world) newOldProcess() *process {
	p := &process{world: w, name: fmt.Sprintf("process %d", len(w.processes)+1), code: w.deployed, isOld: true}
	p.open(oldDriver{Driver: network{Driver: engine.DriverOf(w.db.Store), process: p}}, p.holdAsOld)
	w.processes = append(w.processes, p)
	w.show("%s starts with the old release", p.name)
	return p
}

// holdAsOld is a middleware that takes the place of the run. It holds each flow, as code does that was rolled back too far.
func (p *process) holdAsOld(occurrence.Handler) occurrence.Handler {
	w := p.world
	return func(ctx context.Context, job occurrence.Claimed) error {
		store, err := flowstore.Reach(ctx, p, job.Scope, job.ID)
		if err != nil {
			return occurrence.NotYet(occurrence.FirstRetry, err)
		}
		name, _ := jobstep.FlowName(job.Trigger)
		update := flowstore.Update{Flow: flowstore.Ref{Scope: job.Scope, Name: name, ID: job.IdempotencyID}, Lease: job.Lease}
		w.locked(func() {
			w.show("%s holds %s", p.name, shortID(job.IdempotencyID))
			w.claims++
			w.replayAsOld(job, &update)
		})
		jobstep.Of(job).Host().SettleWith(func(ctx context.Context) error {
			_, err := store.Flows().Update(ctx, update)
			return err
		})
		return errors.New(update.Release.Error)
	}
}

// replayAsOld decides what the release would write. It takes the steps of all rounds for one history, and its code asks for those of
// the first round, until one is missing or has another kind.
func (w *world) replayAsOld(job occurrence.Claimed, update *flowstore.Update) {
	stored, err := w.db.ReadOccurrence(w.ctx, occurrence.ReadOccurrence{Scope: queue, ID: job.ID})
	w.must(err)
	history, err := flowstore.Decode(stored.Receipts)
	w.must(err)
	update.Release = &flowstore.Release{IsHeld: true, Error: "the flow is held by the old release", SawCancel: history.Cancel != nil}
	for _, step := range history.AllSteps() {
		update.IsIrreversible = update.IsIrreversible || step.IsPointOfNoReturn()
		update.Release.Steps = max(update.Release.Steps, step.Position)
	}
	if !history.Round.IsLater() {
		return
	}
	at := slices.IndexFunc(w.flows, func(b *flowBooks) bool { return b.job.ID == job.ID })
	first := w.flows[at].rounds[0]
	asked := 0
	for _, step := range history.Earlier {
		if step.Round > 1 || step.Position != asked+1 || step.Name == flowstore.ContinuedName || hasEndedKind(stored.Receipts, step) {
			break
		}
		asked++
		if e := first.byStep[step.Name]; e != nil && step.HasSucceeded() && w.irreversible[e.statement] {
			w.fail("the old release replays step %q of the first round, and takes %s for irreversible", step.Name, first.flow.current())
		}
	}
	if asked >= update.Release.Steps {
		w.fail("the old release finds no step that it has not asked for, and runs %s with the keys of the first round", first.flow.current())
	}
}

// hasEndedKind reports whether a step is stored with a kind that no code has. Decoding a history hides that.
func hasEndedKind(receipts []receipt.Receipt, step flowstore.Step) bool {
	return slices.ContainsFunc(receipts, func(r receipt.Receipt) bool {
		kind, key, _ := jobstep.Parse(r.Key.Effect)
		return kind == jobstep.FlowStep && key == step.Key() && strings.Contains(string(r.Response), flowstore.EndedSuffix)
	})
}
