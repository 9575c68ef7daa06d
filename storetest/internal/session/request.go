package session

import (
	"context"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/suite"
	"github.com/countersign/countersign/trigger"
)

// Ask sends a request.
func Ask(ctx context.Context, hd *Handle, req any) model.Answer {
	suite.NoteProgress(ctx) // a store can answer without using the context
	switch r := req.(type) {
	case durable.CreateOwner:
		return model.Answered(hd.CreateOwner(ctx, r))
	case durable.LoadOwner:
		return model.Answered(hd.LoadOwner(ctx, r))
	case durable.Commit:
		return model.Answered(hd.CommitOwner(ctx, r))
	case durable.AdvanceFence:
		return model.Answered(hd.AdvanceFence(ctx, r))
	case durable.RecordReceipt:
		return model.Answered(hd.RecordReceipt(ctx, r))
	case durable.ReadHistory:
		return model.Answered(hd.ReadHistory(ctx, r))
	case durable.ReadPending:
		return model.Answered(hd.ReadPending(ctx, r))
	case eventlog.RegisterEventTypes:
		return model.Answered(hd.RegisterEventTypes(ctx, r))
	case eventlog.RegisterConstraints:
		return model.Answered(hd.RegisterConstraints(ctx, r))
	case model.ReadDefinitions:
		d, err := hd.ReadDefinitions(ctx, r.EventStore)
		for i, one := range d.All {
			if one.Kind == eventlog.ConstraintDefinition {
				d.All[i].Body = model.CanonicalConstraint(one.Body)
			}
		}
		return model.Answered(d, err)
	case eventlog.AppendEvents:
		return model.Answered(hd.AppendEvents(ctx, r))
	case eventlog.ReadEvents:
		return model.Answered(hd.ReadEvents(ctx, r))
	case eventlog.ReadTail:
		return model.Answered(hd.ReadTail(ctx, r))
	case eventlog.AwaitEvents:
		return model.Answer{Err: hd.AwaitEvents(ctx, r)}
	case countersign.Namespace:
		return model.Answered(hd.DropNamespace(ctx, r))
	case eventlog.ClaimObserver:
		return model.Answered(hd.ClaimObserver(ctx, r))
	case eventlog.SaveObserver:
		return model.Answered(hd.SaveObserver(ctx, r))
	case eventlog.RetryPartition:
		return model.Answered(hd.RetryPartition(ctx, r))
	case eventlog.ReplayObserver:
		return model.Answered(hd.ReplayObserver(ctx, r))
	case eventlog.ObserverKey:
		return model.Answered(hd.ReadObserver(ctx, r))
	case eventlog.ReadPartitions:
		return model.Answered(hd.ReadPartitions(ctx, r))
	case receipt.AppendWithReceipt:
		return model.Answered(hd.AppendWithReceipt(ctx, r))
	case receipt.RecordEffect:
		return model.Answered(hd.RecordEffect(ctx, r))
	case receipt.Key:
		return model.Answered(hd.ReadReceipt(ctx, r))
	case receipt.ListReceipts:
		return model.Answered(hd.ListReceipts(ctx, r))
	case ack.AdmitDelivery:
		return model.Answered(hd.AdmitDelivery(ctx, r))
	case ack.RecordEvidence:
		return model.Answered(hd.RecordEvidence(ctx, r))
	case model.Transaction:
		return askTogether(ctx, hd, r)
	}
	return askQueue(ctx, hd, req)
}

// askQueue sends a request about the work queue.
func askQueue(ctx context.Context, hd *Handle, req any) model.Answer {
	switch r := req.(type) {
	case trigger.RegisterTriggers:
		return model.Answered(hd.RegisterTriggers(ctx, r))
	case trigger.ReadTriggers:
		return model.Answered(hd.ReadTriggers(ctx, r))
	case occurrence.RecordOccurrences:
		return model.RecordedAnswer(hd.RecordOccurrences(ctx, r))
	case occurrence.ClaimOccurrences:
		all, err := hd.ClaimOccurrences(ctx, r)
		for i := range all {
			all[i].AskedAt, all[i].Number = time.Time{}, 0 // no model can know them
			all[i].GlobalID = ""
		}
		return model.Answered(all, err)
	case occurrence.RenewLease:
		return model.Answered(hd.RenewLease(ctx, r))
	case occurrence.CompleteOccurrence:
		return model.Answered(hd.CompleteOccurrence(ctx, r))
	case occurrence.FailOccurrence:
		return model.Answered(hd.FailOccurrence(ctx, r))
	case occurrence.ReleaseOccurrence:
		return model.Answered(hd.ReleaseOccurrence(ctx, r))
	case occurrence.ReadOccurrence:
		o, err := hd.ReadOccurrence(ctx, r)
		o.Number = 0 // no model can know it
		return model.Answered(o, err)
	case occurrence.ListOccurrences:
		page, err := hd.ListOccurrences(ctx, r)
		model.InRecordingOrder(page.Occurrences)
		return model.Answered(page, err)
	case countersign.Scope:
		all, err := hd.ReadQueue(ctx, r)
		for i := range all {
			all[i].WaitingSince = time.Time{} // the model does not know it: see maintenance.tellWhatWaits
			all[i].Abandoned = 0
		}
		return model.Answered(all, err)
	case occurrence.ObserveOccurrences:
		for s, err := range hd.ObserveOccurrences(ctx, r) {
			model.InRecordingOrder(s.Occurrences)
			return model.Answered(s, err)
		}
	case occurrence.RetryQuarantined:
		return model.Answered(hd.RetryQuarantined(ctx, r))
	case occurrence.CancelOccurrence:
		return model.Answered(hd.CancelOccurrence(ctx, r))
	case occurrence.ConfigureTrigger:
		return model.Answered(hd.ConfigureTrigger(ctx, r))
	case occurrence.ExpireWorker:
		return model.Answered(hd.ExpireWorker(ctx, r))
	case occurrence.PruneOccurrences:
		return model.Answered(hd.PruneOccurrences(ctx, r))
	}
	panic(fmt.Sprintf("storetest: a request of type %T", req))
}

// askTogether sends requests in one transaction. No result may be settled before the commit, and
// all of them after it.
func askTogether(ctx context.Context, hd *Handle, r model.Transaction) model.Answer {
	var a model.Answer
	early := -1
	a.Err = hd.Backend.(store.Transactor).Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
		a.Inner, early = nil, -1 // the body may run again
		for i, req := range r.Requests {
			one := Ask(ctx, HandleOf(tx), deep.Clone(req))
			a.Inner = append(a.Inner, one)
			if one.Settles && one.Err == nil && one.Settlement.Settled() {
				early = i
			}
			if one.IsTransient() && !r.Careless {
				return one.Err
			}
		}
		if r.RollBack {
			return model.ErrBody
		}
		return nil
	})
	committed := a.Err == nil
	for i, one := range a.Inner {
		if i == early || one.Settles && one.Err == nil && one.Settlement.Settled() != committed {
			a.Err = fmt.Errorf("result %d must be settled when the transaction has committed, not before, and never after a rollback; Atomically returned: %s", i, fmt.Sprint(a.Err))
			break
		}
	}
	return a
}

// RequireReturn calls f and fails the case if f does not return in time.
func RequireReturn(t suite.T, what string, f func() model.Answer) model.Answer {
	t.Helper()
	done := make(chan model.Answer, 1)
	go func() {
		defer suite.FailOnPanic(t)
		done <- f()
	}()
	select {
	case a := <-done:
		return a
	case <-time.After(suite.Patience(t)):
		t.Fatalf("%s did not return within %v", what, suite.Patience(t))
		return model.Answer{}
	}
}
