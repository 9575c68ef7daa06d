package model

import (
	"fmt"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/storetest/internal/suite"
	"github.com/countersign/countersign/trigger"
)

// Offers reports whether the backend has the method for a request of the model.
func Offers(met suite.NeedSet, req any) bool {
	switch r := req.(type) {
	case durable.CreateOwner, durable.LoadOwner, durable.Commit, durable.AdvanceFence, durable.RecordReceipt, durable.ReadHistory, durable.ReadPending:
		return met[suite.NeedOwners]
	case eventlog.RegisterEventTypes, eventlog.RegisterConstraints, ReadDefinitions, eventlog.AppendEvents, eventlog.ReadEvents, eventlog.ReadTail,
		eventlog.AwaitEvents, countersign.Namespace:
		return met[suite.NeedEvents]
	case eventlog.ClaimObserver, eventlog.SaveObserver, eventlog.RetryPartition, eventlog.ReplayObserver, eventlog.ObserverKey, eventlog.ReadPartitions:
		return met[suite.NeedObservers]
	case receipt.AppendWithReceipt, receipt.RecordEffect, receipt.Key, receipt.ListReceipts:
		return met[suite.NeedReceipts]
	case trigger.RegisterTriggers, trigger.ReadTriggers:
		return met[suite.NeedTriggers]
	case occurrence.RecordOccurrences, occurrence.ClaimOccurrences, occurrence.RenewLease, occurrence.CompleteOccurrence, occurrence.FailOccurrence,
		occurrence.ReleaseOccurrence, occurrence.ReadOccurrence:
		return met[suite.NeedQueue]
	case occurrence.ListOccurrences, countersign.Scope, occurrence.ObserveOccurrences, occurrence.RetryQuarantined, occurrence.CancelOccurrence,
		occurrence.ConfigureTrigger, occurrence.ExpireWorker, occurrence.PruneOccurrences:
		return met[suite.NeedQueueOperations]
	case Transaction:
		return met[suite.NeedTransactions] && len(Offered(met, r.Requests)) == len(r.Requests)
	}
	panic(fmt.Sprintf("storetest: a request of type %T", req))
}

// Offered returns the requests for which the backend has the methods.
func Offered(met suite.NeedSet, requests []any) []any {
	return slices.DeleteFunc(slices.Clone(requests), func(req any) bool { return !Offers(met, req) })
}

// ReadsFor returns the requests that read everything that the model knows, as far as the backend can. One that can't list its jobs
// is asked for each of them.
func (m *Model) ReadsFor(met suite.NeedSet) []any {
	all := Offered(met, m.reads())
	if met[suite.NeedQueueOperations] {
		return all
	}
	for scope := range m.queues {
		for _, job := range m.List(scope, "", "") {
			all = append(all, occurrence.ReadOccurrence{Scope: scope, ID: job.ID})
		}
	}
	return sortedByText(all)
}
