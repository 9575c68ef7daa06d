package flows

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var jobsInPhase = table.With(jobqueue.JobsInPhase, table.Show("queue_key number trigger_id idempotency_id"))

// flowsAtOnce is how many histories EachUnfinished reads together.
const flowsAtOnce = 32

// Most flows have few runs and few receipts. For such a flow, one read gets the history and shows that there is no later round.
const (
	fewRuns     = 8
	fewReceipts = 32
)

// Read implements [flowstore.Store].
func (s *flowStore) Read(ctx context.Context, scope countersign.Scope, lease occurrence.Lease) ([]receipt.Receipt, time.Time, error) {
	// The time comes first. A run that finds a timeout over must have seen each signal that came before it.
	now, err := s.handle.DB.Now(ctx)
	if err != nil {
		return nil, time.Time{}, err
	}
	read := &roundRead{scope: scope, job: lease.ID}
	round := table.Find(receiptByKey, read.lookUp(jobstep.FlowRound, flowstore.HeadName))
	few := table.Find(schema.EffectReceiptsOf)
	few.Limit = fewReceipts
	mayBeShort := lease.Epoch <= fewRuns
	if mayBeShort {
		few.Add(historyOf(scope, lease.ID))
	}
	if err := s.handle.DB.Read(ctx, &round.Read, &few.Read); err != nil {
		return nil, time.Time{}, err
	}
	if mayBeShort && few.Found.Len() < few.Limit {
		return few.Rows(), now, nil
	}
	for r := range round.Each {
		read.round = roundOf(r)
	}
	if err := unbounded.read(ctx, s.handle.DB, []*roundRead{read}); err != nil {
		return nil, time.Time{}, err
	}
	return read.receipts, now, nil
}

func historyOf(scope countersign.Scope, job string) receipt.Receipt {
	return receipt.Receipt{Key: receipt.Key{Namespace: jobstep.Namespace(scope), Occurrence: job}}
}

// EachUnfinished implements [flowstore.Store].
func (s *flowStore) EachUnfinished(ctx context.Context, scope countersign.Scope, trigger string, visit func(flowstore.Stored) error) error {
	if err := txn.CheckCall(ctx, false, nil); err != nil {
		return err
	}
	view, err := jobqueue.ReadAll(ctx, s.handle.DB, scope)
	if err != nil {
		return err
	}
	for _, t := range view.Triggers {
		if t.Trigger != trigger {
			continue
		}
		// One read has all phases, because flows move between them. Pages would miss some.
		unfinished := table.Find(jobsInPhase)
		for _, phase := range jobqueue.Unfinished {
			unfinished.Add(t.In(phase))
		}
		if err := s.handle.DB.Read(ctx, &unfinished.Read); err != nil {
			return err
		}
		for first := 0; first < unfinished.Found.Len(); first += flowsAtOnce {
			var some []schema.OccurrenceRow
			for i := first; i < min(first+flowsAtOnce, unfinished.Found.Len()); i++ {
				some = append(some, unfinished.Row(i))
			}
			if err := s.visitAll(ctx, view.Scopes[t.Queue], some, visit); err != nil {
				return err
			}
		}
	}
	return nil
}

// visitAll reads some jobs together with their histories, and visits those that are still unfinished.
func (s *flowStore) visitAll(ctx context.Context, scope countersign.Scope, some []schema.OccurrenceRow, visit func(flowstore.Stored) error) error {
	now, err := s.handle.DB.Now(ctx)
	if err != nil {
		return err
	}
	return EachCurrentRound(ctx, s.handle.DB, scope, some, func(row schema.OccurrenceRow, receipts []receipt.Receipt) error {
		if !slices.Contains(jobqueue.Unfinished, row.Phase) {
			return nil
		}
		job := row.ToItem(scope).Public()
		job.Receipts = receipts
		return visit(flowstore.Stored{Job: job, Now: now})
	})
}

// ReadStatus implements [flowstore.Store].
func (s *flowStore) ReadStatus(ctx context.Context, flow flowstore.Ref) (*flowstore.Status, error) {
	if err := txn.CheckCall(ctx, false, flow.Check()); err != nil {
		return nil, err
	}
	w := watched{ref: flow, openFlow: openFlow{scope: flow.Scope, id: flow.Job()}}
	if err := w.findJob(ctx, s.handle); err != nil {
		return nil, err
	}
	job := table.Find(phaseOfJob, schema.OccurrenceRowAt(w.queue, w.number))
	stored := table.Find(receiptByKey, receipt.Receipt{Key: w.key(jobstep.FlowStatus, flowstore.HeadName)})
	if err := s.handle.DB.Read(ctx, &job.Read, &stored.Read); err != nil {
		return nil, err
	}
	switch {
	case job.Found.Len() == 0:
		return nil, unknown(flow)
	case job.Row(0).Phase > schema.Pruned, stored.Found.Len() > 0 && len(stored.Row(0).Response) == 0:
		return nil, &flowstore.RefusedError{Flow: flow, Problem: flowstore.NoResult, Reason: reasonPruned}
	case stored.Found.Len() == 0:
		return nil, nil //nolint:nilnil // it is not set
	}
	status, err := flowstore.DecodeStatus(stored.Row(0))
	if err != nil {
		return nil, &store.UnusableError{Reason: "a flow's status can't be read", Err: err}
	}
	return &status, nil
}

var receiptsAfter = table.NewQuery(schema.EffectReceiptTable, "event_store namespace occurrence", "effect", table.Confirmed)

// roundQueries are those of a [roundRead].
type roundQueries struct {
	whole, ranges, linked *table.Query[receipt.Receipt]
}

// bytesAtOnce is the size at which a read of several histories ends.
const bytesAtOnce = 4 << 20

var (
	unbounded = roundQueries{whole: schema.EffectReceiptsOf, ranges: receiptsAfter, linked: receiptByKey}
	bounded   = roundQueries{
		whole:  table.With(schema.EffectReceiptsOf, table.MaxBytes(bytesAtOnce)),
		ranges: table.With(receiptsAfter, table.MaxBytes(bytesAtOnce)),
		linked: table.With(receiptByKey, table.MaxBytes(bytesAtOnce)),
	}
)

// errTooLarge ends a read with the bounded queries.
var errTooLarge = errors.New("the histories are too large to be read together")

// A roundRead gets the receipts of a flow's current round, in a time that does not grow with the number of rounds.
//
//  1. A first round is all receipts of the job. A later one is the range that begins with its steps: see package flowstore.
//  2. For a later round, one more read gets the signals, calls and closings that this range leads to. If release 1d212f7b has sent a
//     signal, nothing leads to it. Then that read gets all receipts of the job, until the end of the round has mended the inbox.
//
// The range also has the current round if the flow has continued since its number was read.
//
// Each round leaves deleted results of calls and deleted entries of the inbox behind, over which a scan of MongoDB would step. So the
// range ends before them, if the driver takes that hint. A second one begins with the first entry, and the results are looked up.
type roundRead struct {
	scope countersign.Scope
	job   string
	round flowstore.Round

	receipts []receipt.Receipt
}

func (r *roundRead) lookUp(kind jobstep.Kind, name string) receipt.Receipt {
	return receipt.Receipt{Key: jobstep.Key(r.scope, r.job, kind, name)}
}

// EachCurrentRound reads some jobs again together with the receipts of their current rounds, and visits those that still exist. If the
// histories are large, it has only one of them in memory at a time.
func EachCurrentRound(ctx context.Context, db driver.Reader, scope countersign.Scope, jobs []schema.OccurrenceRow, visit func(schema.OccurrenceRow, []receipt.Receipt) error) error {
	queries := bounded
	if len(jobs) == 1 {
		queries = unbounded
	}
	ids := make([]string, len(jobs))
	for i, job := range jobs {
		ids[i] = job.ToItem(scope).ID
	}
	rows := table.Find(schema.OccurrenceAt, jobs...)
	byJob, err := queries.readCurrent(ctx, db, scope, ids, &rows.Read)
	if errors.Is(err, errTooLarge) {
		for i := range jobs {
			if err := EachCurrentRound(ctx, db, scope, jobs[i:i+1], visit); err != nil {
				return err
			}
		}
		return nil
	}
	if err != nil {
		return err
	}
	for row := range rows.Each {
		receipts, isAsked := byJob[row.ToItem(scope).ID]
		if !isAsked { // another job has the number now
			continue
		}
		if err := visit(row, receipts); err != nil {
			return err
		}
	}
	return nil
}

func (q roundQueries) readCurrent(ctx context.Context, db driver.Reader, scope countersign.Scope, jobs []string, beside ...*driver.Read) (map[string][]receipt.Receipt, error) {
	rounds := table.Find(receiptByKey)
	reads := make([]*roundRead, len(jobs))
	for i, job := range jobs {
		reads[i] = &roundRead{scope: scope, job: job}
		rounds.Add(reads[i].lookUp(jobstep.FlowRound, flowstore.HeadName))
	}
	if err := db.Read(ctx, &rounds.Read); err != nil {
		return nil, err
	}
	found := map[string]flowstore.Round{}
	for r := range rounds.Each {
		found[r.Key.Occurrence] = roundOf(r)
	}
	for _, read := range reads {
		read.round = found[read.job]
	}
	if err := q.read(ctx, db, reads, beside...); err != nil {
		return nil, err
	}
	byJob := make(map[string][]receipt.Receipt, len(reads))
	for _, read := range reads {
		byJob[read.job] = read.receipts
	}
	return byJob, nil
}

// ReadLaterRound returns the receipts of a flow's current round, or nil if that is its first. The read beside it comes before them.
func ReadLaterRound(ctx context.Context, db driver.Reader, scope countersign.Scope, job string, beside *driver.Read) ([]receipt.Receipt, error) {
	read := &roundRead{scope: scope, job: job}
	round := table.Find(receiptByKey, read.lookUp(jobstep.FlowRound, flowstore.HeadName))
	if err := db.Read(ctx, &round.Read, beside); err != nil {
		return nil, err
	}
	for r := range round.Each {
		read.round = roundOf(r)
	}
	if !read.round.IsLater() {
		return nil, nil
	}
	err := unbounded.read(ctx, db, []*roundRead{read})
	return read.receipts, err
}

// roundOf returns no later round for a receipt that is erased or damaged. Then all receipts are read, and their reader finds that out.
func roundOf(r receipt.Receipt) flowstore.Round {
	round, err := flowstore.DecodeAs[flowstore.Round](r)
	if err != nil {
		return flowstore.FirstRound()
	}
	return round
}

func (q roundQueries) read(ctx context.Context, db driver.Reader, reads []*roundRead, beside ...*driver.Read) error {
	byJob := make(map[string]*roundRead, len(reads))
	whole := table.Find(q.whole)
	ranges := table.Find(q.ranges)
	for _, read := range reads {
		byJob[read.job] = read
		if read.round.IsLater() {
			ranges.Add(read.lookUp(jobstep.FlowStep, flowstore.StepKey(read.round.Number, "")))
			ranges.Add(read.lookUp(jobstep.FlowInbox, flowstore.InboxKey(read.round.SpentUpTo)))
			ranges.Below = append(ranges.Below, read.lookUp(jobstep.Result, "").Key.Effect, "")
		} else {
			whole.Add(historyOf(read.scope, read.job))
		}
	}
	if err := readInto(ctx, db, byJob, whole, ranges, beside); err != nil || ranges.LookUps.Len() == 0 {
		return err
	}

	whole = table.Find(q.whole)
	linked := table.Find(q.linked)
	for _, read := range reads {
		if !read.round.IsLater() {
			continue
		}
		read.dropRepeated()
		links, isInboxWhole := read.findLinks()
		if !isInboxWhole {
			read.receipts = nil
			whole.Add(historyOf(read.scope, read.job))
			continue
		}
		for _, link := range links {
			linked.Add(link)
		}
	}
	if whole.LookUps.Len()+linked.LookUps.Len() == 0 {
		return nil
	}
	return readInto(ctx, db, byJob, whole, linked, nil)
}

func readInto(ctx context.Context, db driver.Reader, byJob map[string]*roundRead, whole, parts *table.Read[receipt.Receipt], beside []*driver.Read) error {
	if err := db.Read(ctx, append([]*driver.Read{&whole.Read, &parts.Read}, beside...)...); err != nil {
		return err
	}
	if whole.Read.Cut() || parts.Read.Cut() {
		return errTooLarge
	}
	for _, found := range []*table.Read[receipt.Receipt]{whole, parts} {
		for r := range found.Each {
			read := byJob[r.Key.Occurrence]
			read.receipts = append(read.receipts, r)
		}
	}
	return nil
}

// dropRepeated drops the second range, if the first one has not ended before it.
func (r *roundRead) dropRepeated() {
	for i := 1; i < len(r.receipts); i++ {
		if r.receipts[i].Key.Effect <= r.receipts[i-1].Key.Effect {
			r.receipts = r.receipts[:i]
		}
	}
}

// has reports whether the ranges have found a receipt.
func (r *roundRead) has(lookUp receipt.Receipt) bool {
	_, found := slices.BinarySearchFunc(r.receipts, lookUp.Key, func(stored receipt.Receipt, key receipt.Key) int { return compareKeys(stored.Key, key) })
	return found
}

// findLinks returns the look-ups for the receipts of the round that are not in its range. It ignores damage, which their reader reports.
func (r *roundRead) findLinks() (links []receipt.Receipt, isInboxWhole bool) {
	var head flowstore.Head
	var round flowstore.Round
	entries := 0
	isAwaited := map[string]bool{}
	for _, stored := range r.receipts {
		kind, key, _ := jobstep.Parse(stored.Key.Effect)
		switch kind { //nolint:exhaustive // the others lead nowhere
		case jobstep.FlowHead:
			head, _ = flowstore.DecodeHead(stored)
		case jobstep.FlowRound:
			round, _ = flowstore.DecodeAs[flowstore.Round](stored)
		case jobstep.FlowInbox:
			if entry, err := flowstore.DecodeAs[flowstore.InboxEntry](stored); err == nil {
				entries++
				links = append(links, r.lookUp(jobstep.FlowSignal, entry.Key))
			}
		case jobstep.FlowStep:
			step, _ := flowstore.DecodeStep(stored)
			switch {
			case step.Round < r.round.Number:
			case step.Kind == flowstore.KindCall:
				links = append(links, r.lookUp(jobstep.Call, key))
				if result := r.lookUp(jobstep.Result, key); !r.has(result) {
					links = append(links, result)
				}
			case step.Kind == flowstore.KindAwait && !isAwaited[step.Of]:
				isAwaited[step.Of] = true
				links = append(links, r.lookUp(jobstep.FlowClosing, flowstore.ClosingKey(step.Of)))
			}
		}
	}
	return links, entries == head.Signals-round.Spent
}
