package storetest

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
	"github.com/countersign/countersign/trigger"
)

// ask sends a request.
func ask(ctx context.Context, hd *handle, req any) answer {
	switch r := req.(type) {
	case durable.CreateOwner:
		return answered(hd.CreateOwner(ctx, r))
	case durable.LoadOwner:
		return answered(hd.LoadOwner(ctx, r))
	case durable.Commit:
		return answered(hd.CommitOwner(ctx, r))
	case durable.AdvanceFence:
		return answered(hd.AdvanceFence(ctx, r))
	case durable.RecordReceipt:
		return answered(hd.RecordReceipt(ctx, r))
	case durable.ReadHistory:
		return answered(hd.ReadHistory(ctx, r))
	case durable.ReadPending:
		return answered(hd.ReadPending(ctx, r))
	case eventlog.RegisterEventTypes:
		return answered(hd.RegisterEventTypes(ctx, r))
	case eventlog.RegisterConstraints:
		return answered(hd.RegisterConstraints(ctx, r))
	case readDefinitions:
		d, err := hd.ReadDefinitions(ctx, r.EventStore)
		for i, one := range d.All {
			if one.Kind == eventlog.ConstraintDefinition {
				d.All[i].Body = canonicalConstraint(one.Body)
			}
		}
		return answered(d, err)
	case eventlog.AppendEvents:
		return answered(hd.AppendEvents(ctx, r))
	case eventlog.ReadEvents:
		return answered(hd.ReadEvents(ctx, r))
	case eventlog.ReadTail:
		return answered(hd.ReadTail(ctx, r))
	case eventlog.AwaitEvents:
		return answer{err: hd.AwaitEvents(ctx, r)}
	case countersign.Namespace:
		return answered(hd.DropNamespace(ctx, r))
	case eventlog.ClaimObserver:
		return answered(hd.ClaimObserver(ctx, r))
	case eventlog.SaveObserver:
		return answered(hd.SaveObserver(ctx, r))
	case eventlog.RetryPartition:
		return answered(hd.RetryPartition(ctx, r))
	case eventlog.ReplayObserver:
		return answered(hd.ReplayObserver(ctx, r))
	case eventlog.ObserverKey:
		return answered(hd.ReadObserver(ctx, r))
	case eventlog.ReadPartitions:
		return answered(hd.ReadPartitions(ctx, r))
	case receipt.AppendWithReceipt:
		return answered(hd.AppendWithReceipt(ctx, r))
	case receipt.RecordEffect:
		return answered(hd.RecordEffect(ctx, r))
	case receipt.Key:
		return answered(hd.ReadReceipt(ctx, r))
	case receipt.ListReceipts:
		return answered(hd.ListReceipts(ctx, r))
	case ack.AdmitDelivery:
		return answered(hd.AdmitDelivery(ctx, r))
	case ack.RecordEvidence:
		return answered(hd.RecordEvidence(ctx, r))
	case transaction:
		return askTogether(ctx, hd, r)
	}
	return askQueue(ctx, hd, req)
}

// askQueue sends a request about the work queue.
func askQueue(ctx context.Context, hd *handle, req any) answer {
	switch r := req.(type) {
	case trigger.RegisterTriggers:
		return answered(hd.RegisterTriggers(ctx, r))
	case trigger.ReadTriggers:
		return answered(hd.ReadTriggers(ctx, r))
	case occurrence.RecordOccurrences:
		return recordedAnswer(hd.RecordOccurrences(ctx, r))
	case occurrence.ClaimOccurrences:
		all, err := hd.ClaimOccurrences(ctx, r)
		for i := range all {
			all[i].AskedAt, all[i].Number = time.Time{}, 0 // no model can know them
			all[i].GlobalID = ""
		}
		return answered(all, err)
	case occurrence.RenewLease:
		return answered(hd.RenewLease(ctx, r))
	case occurrence.CompleteOccurrence:
		return answered(hd.CompleteOccurrence(ctx, r))
	case occurrence.FailOccurrence:
		return answered(hd.FailOccurrence(ctx, r))
	case occurrence.ReleaseOccurrence:
		return answered(hd.ReleaseOccurrence(ctx, r))
	case occurrence.ReadOccurrence:
		o, err := hd.ReadOccurrence(ctx, r)
		o.Number = 0 // no model can know it
		return answered(o, err)
	case occurrence.ListOccurrences:
		page, err := hd.ListOccurrences(ctx, r)
		inRecordingOrder(page.Occurrences)
		return answered(page, err)
	case countersign.Scope:
		all, err := hd.ReadQueue(ctx, r)
		for i := range all {
			all[i].WaitingSince = time.Time{} // the model does not know it: see tellWhatWaits
			all[i].Abandoned = 0
		}
		return answered(all, err)
	case occurrence.ObserveOccurrences:
		for s, err := range hd.ObserveOccurrences(ctx, r) {
			inRecordingOrder(s.Occurrences)
			return answered(s, err)
		}
	case occurrence.RetryQuarantined:
		return answered(hd.RetryQuarantined(ctx, r))
	case occurrence.CancelOccurrence:
		return answered(hd.CancelOccurrence(ctx, r))
	case occurrence.ConfigureTrigger:
		return answered(hd.ConfigureTrigger(ctx, r))
	case occurrence.ExpireWorker:
		return answered(hd.ExpireWorker(ctx, r))
	case occurrence.PruneOccurrences:
		return answered(hd.PruneOccurrences(ctx, r))
	}
	panic(fmt.Sprintf("storetest: a request of type %T", req))
}

// askTogether sends requests in one transaction. No result may be settled before the commit, and
// all of them after it.
func askTogether(ctx context.Context, hd *handle, r transaction) answer {
	var a answer
	early := -1
	a.err = hd.backend.(store.Transactor).Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
		a.inner, early = nil, -1 // the body may run again
		for i, req := range r.Requests {
			one := ask(ctx, handleOf(tx), clone(req))
			a.inner = append(a.inner, one)
			if one.settles && one.err == nil && one.settlement.Settled() {
				early = i
			}
			if one.isTransient() && !r.Careless {
				return one.err
			}
		}
		if r.RollBack {
			return errBody
		}
		return nil
	})
	committed := a.err == nil
	for i, one := range a.inner {
		if i == early || one.settles && one.err == nil && one.settlement.Settled() != committed {
			a.err = fmt.Errorf("result %d must be settled when the transaction has committed, not before, and never after a rollback; Atomically returned: %s", i, fmt.Sprint(a.err))
			break
		}
	}
	return a
}

// requireReturn calls f and fails the case if f does not return in time.
func requireReturn(t T, what string, f func() answer) answer {
	t.Helper()
	done := make(chan answer, 1)
	go func() {
		defer failOnPanic(t)
		done <- f()
	}()
	select {
	case a := <-done:
		return a
	case <-time.After(patience(t)):
		t.Fatalf("%s did not return within %v", what, patience(t))
		return answer{}
	}
}
