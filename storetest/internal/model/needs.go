package storetest

import (
	"fmt"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/trigger"
)

// offers reports whether the backend has the method for a request of the model.
func (met needSet) offers(req any) bool {
	switch r := req.(type) {
	case durable.CreateOwner, durable.LoadOwner, durable.Commit, durable.AdvanceFence, durable.RecordReceipt, durable.ReadHistory, durable.ReadPending:
		return met[NeedOwners]
	case eventlog.RegisterEventTypes, eventlog.RegisterConstraints, readDefinitions, eventlog.AppendEvents, eventlog.ReadEvents, eventlog.ReadTail,
		eventlog.AwaitEvents, countersign.Namespace:
		return met[NeedEvents]
	case eventlog.ClaimObserver, eventlog.SaveObserver, eventlog.RetryPartition, eventlog.ReplayObserver, eventlog.ObserverKey, eventlog.ReadPartitions:
		return met[NeedObservers]
	case receipt.AppendWithReceipt, receipt.RecordEffect, receipt.Key, receipt.ListReceipts:
		return met[NeedReceipts]
	case trigger.RegisterTriggers, trigger.ReadTriggers:
		return met[needTriggers]
	case occurrence.RecordOccurrences, occurrence.ClaimOccurrences, occurrence.RenewLease, occurrence.CompleteOccurrence, occurrence.FailOccurrence,
		occurrence.ReleaseOccurrence, occurrence.ReadOccurrence:
		return met[needQueue]
	case occurrence.ListOccurrences, countersign.Scope, occurrence.ObserveOccurrences, occurrence.RetryQuarantined, occurrence.CancelOccurrence,
		occurrence.ConfigureTrigger, occurrence.ExpireWorker, occurrence.PruneOccurrences:
		return met[needQueueOperations]
	case transaction:
		return met[NeedTransactions] && len(met.offered(r.Requests)) == len(r.Requests)
	}
	panic(fmt.Sprintf("storetest: a request of type %T", req))
}

// offered returns the requests for which the backend has the methods.
func (met needSet) offered(requests []any) []any {
	return slices.DeleteFunc(slices.Clone(requests), func(req any) bool { return !met.offers(req) })
}

// readsFor returns the requests that read everything that the model knows, as far as the backend can. One that can't list its jobs
// is asked for each of them.
func (m *model) readsFor(met needSet) []any {
	all := met.offered(m.reads())
	if met[needQueueOperations] {
		return all
	}
	for scope := range m.queues {
		for _, job := range m.list(scope, "", "") {
			all = append(all, occurrence.ReadOccurrence{Scope: scope, ID: job.ID})
		}
	}
	return sortedByText(all)
}
