package flows

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Send implements [flowstore.Store].
func (s *flowStore) Send(ctx context.Context, req flowstore.Send) (isDuplicate bool, err error) {
	if err := txn.CheckCall(ctx, false, req.Check()); err != nil {
		return false, err
	}
	var compact bytes.Buffer // the round's size counts the value as it is stored
	if err := json.Compact(&compact, req.Value); err != nil {
		return false, err
	}
	req.Value = compact.Bytes()
	op := &send{Send: req, job: req.Flow.Job()}
	if err := s.execute(ctx, &request{operation: op, scope: req.Flow.Scope, job: op.job, bytes: len(req.Value)}); err != nil {
		return false, err
	}
	return op.isDuplicate, nil
}

type send struct {
	flowstore.Send
	job string

	isDuplicate bool
}

func (s *send) ask(b *batch) {
	f := b.open(s.Flow.Scope, s.job, 0)
	f.askFor(jobstep.FlowSignal, flowstore.SignalKey(s.Name, s.ID))
	f.askForClosing(s.Name)
	f.askFor(jobstep.FlowClosed, flowstore.ClosingKey(s.Name))
	f.askForRound()
	f.hasSender = true
}

func (s *send) askAgain(b *batch) {
	if f := b.byID[s.job]; f.isUnfinished() && f.closings[s.Name] != "" {
		f.askForHistory()
	}
}

func (s *send) decide(b *batch) error {
	f := b.byID[s.job]
	if !f.exists() {
		if _, _, isChild := jobstep.ParseChildID(s.Flow.ID); isChild { // its parent must get the same answer as before the pruning
			return tooLate(s.Flow, reasonPruned)
		}
		return unknown(s.Flow)
	}
	name := flowstore.SignalKey(s.Name, s.ID)
	key := f.key(jobstep.FlowSignal, name)
	_, s.isDuplicate = f.receipts[key.Effect]
	switch {
	case s.isDuplicate:
		return nil
	case !f.isUnfinished():
		return tooLate(s.Flow, describeEnd(f))
	case f.head.Undoing != nil:
		return tooLate(s.Flow, "it is being undone")
	}
	if reason := f.reasonWhyClosed(s.Name, b.now); reason != "" {
		reason = fmt.Sprintf("signal %.80q is closed, because %s", s.Name, reason)
		return &flowstore.RefusedError{Flow: s.Flow, Problem: flowstore.TooLate, Reason: reason, IsClosed: true}
	}
	if err := checkRoom(f.head.Size(f.round), len(s.Value)); err != nil {
		return err
	}
	if err := b.checkUsable(f); err != nil {
		return err
	}
	signal := flowstore.Signal{Name: s.Name, Position: f.head.Signals + 1, Value: s.Value, MayBeUnread: s.MayBeUnread, Key: name, At: b.now}
	stored, err := newReceipt(key, f.job.Epoch, b.now, &signal)
	if err != nil {
		return err
	}
	head := b.changeHead(f)
	head.Signals = signal.Position
	head.SignalBytes += len(s.Value)
	head.HasLargeValue = head.HasLargeValue || flowstore.IsLargeValue(len(s.Value))
	txn.Put(&f.receipts, key.Effect, stored)
	f.newSignals = append(f.newSignals, stored)
	f.signals = append(f.signals, signal)
	if f.round.IsLater() {
		b.addToInbox(f, signal)
	}
	b.changeWarning(f, f.warning())
	b.touch(f)
	if s.Operator != "" {
		b.acts = append(b.acts, acts.Record(b.now, s.Operator, s.Reason, "signal", countersign.NewSubject(countersign.JobSubject, f.id)))
	}
	w := f.waiting()
	if w == nil {
		return nil
	}
	if w.MayAwait(s.Name) || (w.Signal != "" && f.isFull()) { // the run holds a flow whose signal can no longer be sent
		b.wake(f)
	}
	return nil
}

func (f *openFlow) isFull() bool { return f.head.Size(f.round).IsFull() }

// checkRoom refuses a signal of some bytes for a round that is full.
func checkRoom(size flowstore.Size, added int) error {
	switch {
	case size.HasMaxEntries():
		return &countersign.LimitError{Field: "steps, signals and children of the flow", Unit: "items", Limit: flowstore.MaxEntries, Actual: flowstore.MaxEntries + 1}
	case size.HasMaxBytes():
		return &countersign.LimitError{Field: "results and signals of the flow", Unit: "bytes", Limit: flowstore.MaxRoundBytes, Actual: int64(size.Bytes + added)}
	}
	return nil
}

// touch writes a flow's job as it is. A lock alone would not keep out a user's transaction whose snapshot is older: on Postgres above
// READ COMMITTED, that could lock the row afterwards, and still read the old head.
func (b *batch) touch(f *openFlow) { b.putJob(f, f.job) }

func unknown(flow flowstore.Ref) error {
	return &flowstore.RefusedError{Flow: flow, Problem: flowstore.Unknown, Reason: "it was not started in this queue, or retention has deleted it"}
}

func tooLate(flow flowstore.Ref, reason string) error {
	return &flowstore.RefusedError{Flow: flow, Problem: flowstore.TooLate, Reason: reason}
}

const reasonPruned = "it has ended, and was pruned or erased"

// describeEnd says how a flow has ended.
func describeEnd(f *openFlow) string {
	switch {
	case f.head.End == nil && f.isPruned:
		return reasonPruned
	case f.head.End == nil:
		return "its job was ended without undoing"
	case f.head.End.State == flowstore.Cancelled:
		return "it was cancelled"
	}
	return "it has " + string(f.head.End.State)
}
