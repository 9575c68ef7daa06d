package flows

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/meta"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/engine/internal/calls"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Update implements [flowstore.Store].
func (s *flowStore) Update(ctx context.Context, req flowstore.Update) (flowstore.Updated, error) {
	u := &update{Update: req, ownCancel: s.own.find(req.Lease.ID)}
	if err := txn.CheckCall(ctx, false, u.checkCall()); err != nil {
		return flowstore.Updated{}, err
	}
	r := &request{operation: u, scope: req.Flow.Scope, job: req.Lease.ID}
	if req.Step != nil && req.Step.Outcome != nil {
		r.bytes += len(req.Step.Outcome.Result)
	}
	if req.Evidence != nil {
		r.bytes += len(req.Evidence.Job.Result)
	}
	if req.Release != nil && req.Release.End != nil {
		r.bytes += len(req.Release.End.Result)
	}
	if req.Release != nil {
		r.bytes += len(req.Release.Continue)
	}
	if req.Status != nil {
		r.bytes += len(req.Status.Value)
	}
	for _, start := range req.Starts {
		r.bytes += len(start.Input)
	}
	if len(req.Starts) > 0 {
		u.trace = telemetry.Trace(ctx, s.handle.Telemetry)
		u.meta = meta.Of(ctx)
	}
	if err := s.execute(ctx, r); err != nil {
		return flowstore.Updated{}, err
	}
	if req.Release == nil {
		s.ends.noteStep(req.Lease.ID)
	}
	if u.stored != nil {
		u.result.Step = *u.stored
	}
	// A repeated start gets the answer of the first. If the run learned that this child has ended since, and nothing else that has
	// happened, the child would win a First against what came earlier.
	for _, stored := range u.started {
		step := *stored
		step.Outcome = nil
		u.result.Started = append(u.result.Started, step)
	}
	return u.result, nil
}

type update struct {
	flowstore.Update
	trace     string                  // for a child
	meta      meta.Values             // likewise
	ownCancel *flowstore.Cancellation // that this transaction has accepted, or nil

	result  flowstore.Updated
	stored  *flowstore.Step
	started []*flowstore.Step // get the numbers of their children after the decision
}

func (u *update) ask(b *batch) {
	f := b.lock(u.Flow.Scope, u.Lease.ID, u.Lease.Number)
	f.asksHead = f.asksHead || u.needsHead()
	if u.Round > 1 && (u.Release != nil || u.TakesOverlooked || len(u.closings()) > 0) {
		f.askForRound()
	}
	if u.Known == flowstore.MayBeStored {
		if u.Step != nil {
			f.askFor(jobstep.FlowStep, u.Step.Key())
		}
		for _, start := range u.Starts {
			f.askFor(jobstep.FlowStep, start.Step.Key())
		}
	}
	if key := u.callKey(); key != "" {
		f.askForCall(key)
	}
	for _, closing := range u.closings() {
		f.askForClosing(closing.Signal)
	}
	for _, step := range u.CancelChildren {
		f.askFor(jobstep.FlowStep, step.Key())
		b.open(f.scope, childOf(f, step).Job(), step.Child.Number)
	}
	if u.Release == nil {
		return
	}
	b.openParent(f.scope, u.Flow.ID)
	for _, name := range u.Release.Children {
		f.askFor(jobstep.FlowStep, name)
		f.awaited = append(f.awaited, name)
	}
}

func (u *update) askAgain(b *batch) {
	f := b.byID[u.Lease.ID]
	mayLeaveSignals := u.isEnd() && f.head.Signals > f.round.Spent+u.Release.Taken
	mayMissSignal := u.isTimeoutOfClosing() && f.head.Signals > f.round.Spent
	closesBesideSender := f.hasSender && len(u.closings()) > 0
	if mayLeaveSignals || mayMissSignal || closesBesideSender || u.isContinue() || u.TakesOverlooked {
		f.askForHistory()
	}
	for _, step := range u.CancelChildren {
		if child := b.byID[childOf(f, step).Job()]; child.job.Epoch == 0 && child.head.Signals > 0 { // it ends at once
			child.askForHistory()
		}
	}
}

func (u *update) isEnd() bool { return u.Release != nil && u.Release.End != nil }

func (u *update) isContinue() bool { return u.Release != nil && u.Release.Continue != nil }

// closings returns the waits that close their signals with this update.
func (u *update) closings() []flowstore.Closing {
	if u.Step == nil || !u.Step.IsClosing {
		return u.Closings
	}
	return append(slices.Clip(u.Closings), flowstore.Closing{Signal: u.Step.Of, Step: u.Step.Key()})
}

func (u *update) isTimeoutOfClosing() bool {
	return u.Step != nil && u.Step.IsClosing && u.Step.Outcome != nil && u.Step.Outcome.Signal == 0
}

// needsHead reports whether the update can depend on the head or change it. The outcome of most steps does neither, but a long
// run must learn now and then how many signals count against its limit.
func (u *update) needsHead() bool {
	const stepsBetweenHeads = 64
	if u.Step == nil && u.Evidence != nil {
		return u.IsIrreversible
	}
	if u.Step == nil || u.Undo != nil || u.Release != nil {
		return true
	}
	return u.IsForward || u.IsIrreversible || u.Step.IsIrreversible || u.Step.Position%stepsBetweenHeads == 0
}

func childOf(parent *openFlow, step flowstore.Step) flowstore.Ref {
	return flowstore.ChildOf(parent.scope, parent.id, step)
}

func (u *update) decide(b *batch) error {
	f := b.byID[u.Lease.ID]
	u.result = flowstore.Updated{}
	u.stored = nil
	u.started = nil
	if u.hasReleased(f) {
		u.noteUnread(b, f)
		return nil
	}
	if err := calls.CheckLease(f.job, u.Lease); err != nil {
		return err
	}
	if err := b.checkUsable(f); err != nil {
		return err
	}
	call, err := u.decideCall(b, f)
	if err != nil {
		return err
	}
	if u.needsHead() {
		defer func() { u.result.Head = new(f.head) }()
	}

	if u.IsIrreversible {
		b.passPointOfNoReturn(f)
	}
	mustUndo := f.isCancelledByOthers(u.ownCancel) || f.head.Undoing != nil
	if u.IsForward && mustUndo && !u.isStepStored(f) && !call.isRepeated {
		u.result.IsRefused = true
		return nil
	}
	if u.isTimeoutOfClosing() && !u.isStepStored(f) && f.hasSignalInTime(*u.Step) { // its sender was not told that it is too late
		u.result.IsRefused = true
		return nil
	}
	if u.TakesOverlooked && !u.isStepStored(f) && f.nameOfSignal(u.Step.Outcome.Signal) == "" {
		u.result.IsRefused = true
		return nil
	}
	if u.Step != nil {
		u.storeStep(b, f)
	}
	if u.callKey() != "" {
		b.putCall(f, &call)
		u.result.Call = new(call.Record)
	}
	for _, start := range u.Starts {
		u.started = append(u.started, u.startChild(b, f, start))
	}
	if u.TakesOverlooked {
		b.listOverlooked(f)
	}
	if u.Status != nil {
		putReceipt(b, f, f.key(jobstep.FlowStatus, flowstore.HeadName), u.Status)
	}
	for _, closing := range u.closings() {
		b.close(f, closing)
	}
	if u.Undo != nil && f.head.Undoing == nil && !f.head.IsIrreversible {
		b.changeHead(f).Undoing = endOf(f, u.Undo)
	}
	for _, step := range u.CancelChildren {
		b.cancelChild(f, b.byID[childOf(f, step).Job()])
	}
	if u.Release != nil {
		before := f.round
		b.release(f, *u.Release, u.stored)
		u.noteUnread(b, f)
		u.noteOverlooked(f, before)
	}
	return nil
}

// noteUnread tells the worker of a flow that has ended which signals are unread. The worker logs them, since it has the user's logger.
func (u *update) noteUnread(b *batch, f *openFlow) {
	if mayEnd := u.isEnd() || u.isContinue(); !mayEnd || f.head.End == nil {
		return
	}
	u.result.Unread = f.unreadSignals()
	if len(u.result.Unread) > 0 {
		b.unread = []Report{{job: f.job, signals: u.result.Unread, isLogged: true}}
	}
}

// noteOverlooked tells the worker that has ended a round which signals need attention from now on.
func (u *update) noteOverlooked(f *openFlow, before flowstore.Round) {
	if f.round.Number == before.Number {
		return
	}
	for _, signal := range f.overlookedSignals() {
		if !before.Overlooks(signal) {
			u.result.Overlooked = append(u.result.Overlooked, signal.Name)
		}
	}
}

// hasReleased reports whether the update has ended its lease before, and the answer was lost.
func (u *update) hasReleased(f *openFlow) bool {
	isOfLease := f.job.Epoch == u.Lease.Epoch && f.job.Worker == u.Lease.Worker
	return u.Release != nil && f.exists() && isOfLease && f.job.State != occurrence.InProgress
}

// isStepStored reports whether the update's step can't change any more. A repeated update must get the answer of the first.
func (u *update) isStepStored(f *openFlow) bool {
	if len(u.Starts) > 0 { // they were stored together, or not at all
		return f.hasSettled(&u.Starts[0].Step)
	}
	return u.Step != nil && f.hasSettled(u.Step)
}

// hasSettled reports whether a step is stored with an outcome or a child.
func (f *openFlow) hasSettled(step *flowstore.Step) bool {
	stored := f.steps[step.Key()]
	return stored != nil && (stored.Outcome != nil || stored.Child != nil)
}

func (u *update) storeStep(b *batch, f *openFlow) {
	if u.isStepStored(f) {
		u.stored = f.steps[u.Step.Key()]
		u.result.IsKept = true
		return
	}
	step := *u.Step
	step.At = b.now
	step.Epoch = u.Lease.Epoch
	if step.Until.IsZero() && u.Length != 0 {
		step.Until = b.now.Add(min(max(u.Length, 0), longestWait)).Truncate(time.Microsecond)
	}
	if latest := b.now.Add(longestWait); step.Until.After(latest) {
		step.Until = latest
	}
	if u.Known == flowstore.StoredOpen {
		key := f.key(jobstep.FlowStep, step.Key())
		txn.Put(&f.receipts, key.Effect, receipt.Receipt{Key: key}) // so that it is replaced
	}
	u.stored = &step
	b.putStep(f, &step)
	if step.IsPointOfNoReturn() {
		b.passPointOfNoReturn(f)
	}
	if step.Outcome != nil {
		b.noteProgress(f)
	}
}

// startChild stores the step of a child and has the child recorded, unless the update is a repeated one. It returns the
// stored step.
func (u *update) startChild(b *batch, f *openFlow, asked flowstore.Start) *flowstore.Step {
	step := asked.Step
	if f.hasSettled(&step) {
		return f.steps[step.Key()]
	}
	step.At = b.now
	step.Epoch = u.Lease.Epoch
	step.Child = &flowstore.Child{}
	b.starts = append(b.starts, start{job: u.newChild(f, asked), step: &step})
	b.notify(jobqueue.Notice(f.scope.EventStore))
	b.mustHurry = true
	b.putStep(f, &step)
	b.noteProgress(f)
	return &step
}

// noteProgress tells a flow's job that its run has stored an outcome or started a child.
func (b *batch) noteProgress(f *openFlow) {
	if progress, _ := queuerules.DecideProgress(f.job); progress.Writes {
		b.putJob(f, progress.Item)
	}
}

func (u *update) newChild(parent *openFlow, asked flowstore.Start) jobqueue.NewJob {
	child := childOf(parent, asked.Step)
	return jobqueue.NewJob{
		Parent: parent.id, HasGeneratedID: asked.Step.Round > 1,
		Queue: parent.queue,
		Scope: parent.scope,
		Cause: countersign.NewSubject(countersign.JobSubject, parent.id),
		Trace: u.trace,
		Label: datasubject.Parse(asked.Label),
		Record: occurrence.Record{
			Trigger: jobstep.FlowTrigger(child.Name), IdempotencyID: child.ID, Payload: asked.Input, Meta: u.meta,
			Priority: parent.job.Priority, OrderKey: asked.OrderKey, LimitKey: cmp.Or(asked.LimitKey, parent.job.LimitKey),
		},
	}
}

// passPointOfNoReturn notes that an irreversible step has succeeded. A cancellation that has waited for its outcome undoes nothing,
// and ends the flow only if that would otherwise continue.
func (b *batch) passPointOfNoReturn(f *openFlow) {
	if f.head.IsIrreversible || f.head.Undoing != nil {
		return
	}
	head := b.changeHead(f)
	if head.Cancel != nil {
		b.keepOvertaken(f, *head.Cancel)
	}
	head.IsIrreversible = true
	head.Cancel = nil
}

// endOf returns how a flow that does not complete ends. The caller of an accepted cancellation was told that it would end so.
func endOf(f *openFlow, asked *flowstore.End) *flowstore.End {
	switch {
	case f.head.Undoing != nil:
		return f.head.Undoing
	case f.head.Cancel != nil:
		return f.head.Cancel.End()
	}
	return asked
}
