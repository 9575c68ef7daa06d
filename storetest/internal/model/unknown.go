package model

import (
	"fmt"
	"reflect"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/trigger"
)

// QueueOps are the names of the requests of the work queue in errors.
var QueueOps = map[reflect.Type]string{
	reflect.TypeFor[occurrence.RecordOccurrences](): "record", reflect.TypeFor[occurrence.ClaimOccurrences](): "claim", reflect.TypeFor[occurrence.RenewLease](): "renew",
	reflect.TypeFor[occurrence.CompleteOccurrence](): "complete", reflect.TypeFor[occurrence.FailOccurrence](): "fail", reflect.TypeFor[occurrence.ReleaseOccurrence](): "release",
	reflect.TypeFor[occurrence.RetryQuarantined](): "retry quarantined", reflect.TypeFor[occurrence.CancelOccurrence](): "cancel", reflect.TypeFor[occurrence.ConfigureTrigger](): "configure",
	reflect.TypeFor[occurrence.ExpireWorker](): "expire worker", reflect.TypeFor[occurrence.PruneOccurrences](): "prune",
}

// UnknownDiffers returns what is wrong with the error that says that a request's outcome is
// unknown, or "". Its fields say how to find out.
func (m *Model) UnknownDiffers(req any, err error) string {
	var want any
	switch r := req.(type) {
	case durable.CreateOwner:
		want = durable.UnknownOutcomeError{Op: durable.OpCreateOwner, Owner: r.Owner}
	case durable.Commit:
		want = durable.UnknownOutcomeError{Op: durable.OpCommit, Owner: r.Owner}
	case durable.AdvanceFence:
		want = durable.UnknownOutcomeError{Op: durable.OpAdvanceFence, Owner: r.Owner}
	case durable.RecordReceipt:
		want = durable.UnknownOutcomeError{Op: durable.OpRecordReceipt, Owner: r.Owner}
	case receipt.AppendWithReceipt:
		want = receipt.UnknownOutcomeError{Key: r.Key()}
	case receipt.RecordEffect:
		want = receipt.UnknownOutcomeError{Key: r.Key}
	case trigger.RegisterTriggers:
		want = trigger.UnknownOutcomeError{}
	case Transaction:
		want = durable.UnknownOutcomeError{Op: durable.OpTransaction}
	case eventlog.AppendEvents:
		got, _ := Typed(err).(eventlog.UnknownOutcomeError)
		next := uint64(len(m.Events[r.Sequence.Named()]))
		want = eventlog.UnknownOutcomeError{Op: eventlog.OpAppend, Sequence: r.Sequence.Named(), From: min(got.From, next)}
	}
	if op := QueueOps[reflect.TypeOf(req)]; op != "" {
		want = occurrence.UnknownOutcomeError{Op: op}
	}
	if got, wanted := fmt.Sprintf("%T%s", Typed(err), deep.Text(Typed(err))), fmt.Sprintf("%T%s", want, deep.Text(want)); got != wanted {
		return fmt.Sprintf("want the error %s, got %s", wanted, got)
	}
	return ""
}
