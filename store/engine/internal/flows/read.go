package flows

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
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
