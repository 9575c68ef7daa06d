package flows

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/table"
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

// A closing wait takes each signal that is accepted while it waits. Two decisions keep that true, both under the lock of the job:
//
//   - A signal is refused if the wait has its outcome, has another signal to take, or has reached its deadline.
//   - The wait's timeout is refused if a signal has come in time. The run may have read the history before that was committed.
//
// The receipt of a closing only names the step. Whether the signal is closed follows from the history, so a signal or
// the end of a wait need not write it.

func (f *openFlow) askForClosing(signal string) {
	f.askFor(jobstep.FlowClosing, flowstore.ClosingKey(signal))
}

// ReadClosed implements [flowstore.Store].
func (s *flowStore) ReadClosed(ctx context.Context, flow flowstore.Ref, signals []string) ([]flowstore.Closed, error) {
	job := flow.Job()
	found := table.Find(receiptByKey)
	for _, signal := range signals {
		found.Add(receipt.Receipt{Key: jobstep.Key(flow.Scope, job, jobstep.FlowClosed, flowstore.ClosingKey(signal))})
	}
	if err := s.handle.DB.Read(ctx, &found.Read); err != nil {
		return nil, err
	}
	var all []flowstore.Closed
	for r := range found.Each {
		if len(r.Response) == 0 { // it was erased, so the job has ended
			continue
		}
		closed, err := flowstore.DecodeAs[flowstore.Closed](r)
		if err != nil {
			return nil, &store.UnusableError{Reason: "a flow's history can't be read", Err: err}
		}
		all = append(all, closed)
	}
	return all, nil
}

// close follows each write of a closing wait.
func (b *batch) close(f *openFlow, c flowstore.Closing) {
	if f.closings[c.Signal] != c.Step {
		txn.Put(&f.closings, c.Signal, c.Step)
		txn.Put(&f.changedClosings, c.Signal, true)
	}
	b.touch(f)
}

// reasonWhyClosed says why a signal can't be sent any more, or is empty. It needs the whole history if the signal has a closing.
func (f *openFlow) reasonWhyClosed(signal string, now time.Time) string {
	if closed := f.closed[signal]; f.round.Keeps(closed) {
		return fmt.Sprintf("a wait in round %d has closed it", closed.Round)
	}
	step := f.steps[f.closings[signal]]
	if step == nil {
		return ""
	}
	_, hasSignal := f.nextSignal(signal)
	switch {
	case step.HasSucceeded(), step.Outcome == nil && hasSignal:
		return fmt.Sprintf("step %.80q has got one already", step.Name)
	case step.Outcome != nil, !step.Until.IsZero() && !now.Before(step.Until):
		return fmt.Sprintf("the wait in step %.80q is over", step.Name)
	}
	return ""
}

// hasSignalInTime reports whether a wait has a signal to take.
func (f *openFlow) hasSignalInTime(wait flowstore.Step) bool {
	signal, hasSignal := f.nextSignal(wait.Of)
	return hasSignal && !wait.IsAfterDeadline(signal.At)
}

// nextSignal returns the oldest signal with a name that no step has taken.
func (f *openFlow) nextSignal(name string) (oldest flowstore.Signal, found bool) {
	for _, signal := range f.knownHistory().Untaken() {
		if signal.Name == name && (!found || signal.Position < oldest.Position) {
			oldest = signal
			found = true
		}
	}
	return oldest, found
}

// knownHistory returns the steps and the signals that the batch has, in any order.
func (f *openFlow) knownHistory() flowstore.History {
	h := flowstore.History{Round: f.round, Signals: f.signals}
	if len(h.Signals) == 0 {
		return h
	}
	for _, step := range f.steps {
		h.Steps = append(h.Steps, *step)
	}
	return h
}
