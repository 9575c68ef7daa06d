package selftest

import (
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/trigger"
)

// harms returns a fault that damages one field in the results of requests of one type.
func harms[R any](field string, apply harm) fault {
	return returns(func(_ *broken, _ R, res *any, _ *error) {
		v := settable(*res)
		eachPart("", v, func(path string, part reflect.Value) {
			if strings.HasSuffix(path, "."+field) {
				part.Set(reflect.ValueOf(apply(part)))
			}
		})
		*res = v.Interface()
	})
}

func withoutTenant(label reflect.Value) any {
	return datasubject.Label{Subject: datasubject.Parse(label.String()).Subject}.Text()
}

// resultMutants show with whole stores what TestEveryDamageIsNoticed shows for each field.
var resultMutants = []mutant{
	{"compacts a page of the history", "results/owners", harms[durable.ReadHistory]("Bytes", compacted)},
	{"cuts the reason of a closing", "results/closed_owners", harms[durable.EndOwner]("Reason", cutAt(1024))},
	{"loads another tenant's owner", "results/tenants_of_owners concurrency/one_tenant_gets_a_new_owner", sends(func(_ *broken, r *durable.LoadOwner) { r.Tenant.Name = "" })},
	{"lists the latest parked effect first", "results/effects", harms[relay.ListParked]("Parked", reversed)},
	{"does not say that an event was erased", "results/personal_data", harms[eventlog.ReadEvents]("Erased", func(reflect.Value) any { return false })},
	{"ignores the subject of a filter", "results/events", sends(func(_ *broken, r *eventlog.ReadEvents) { r.Filter.Subject = "" })},
	{"compacts the response of a single receipt", "results/receipts", harms[receipt.Key]("Response", compacted)},
	{"compacts the responses of a job's receipts", "results/jobs", harms[occurrence.ReadOccurrence]("Response", compacted)},
	{"sorts the reasons of a repeated append in a transaction", "results/receipts", returns(func(b *broken, _ receipt.AppendWithReceipt, res *receipt.Result, _ *error) {
		if b.outside != nil {
			slices.Sort(res.Receipt.Reasons)
		}
	})},
	{"cuts the operator of a partition", "results/observers", harms[eventlog.ReadPartitions]("Operator", cutAt(255))},
	{"loses the metadata of a claimed job", "results/jobs", harms[occurrence.ClaimOccurrences]("Meta", func(v reflect.Value) any { return reflect.Zero(v.Type()).Interface() })},
	{"loses the tenant of a claimed job", "results/jobs", harms[occurrence.ClaimOccurrences]("Label", withoutTenant)},
	{"loses the tenant of a claimed message", "results/messages", harms[relay.ClaimEffects]("Label", withoutTenant)},
	{"loses the data subject of a claimed effect", "results/effects", harms[relay.ClaimEffects]("Label", cutAt(0))},
	{"loses the data subject of a delivery", "results/evidence", harms[ack.AdmitDelivery]("Label", cutAt(0))},
	{"observes jobs in reverse", "results/jobs", harms[occurrence.ObserveOccurrences]("Occurrences", reversed)},
	{"cuts the name of a trigger", "results/schedules", harms[trigger.ReadTriggers]("Name", cutAt(512))},
	{"cuts the reason of a refused delivery", "results/evidence", harms[ack.ListRefusedDeliveries]("Reason", cutAt(255))},
	{"compacts the answers that it finds", "results/answers", harms[findAnswers]("Answer", compacted)},
	{"cuts the largest pending effect", "results/largest_payloads", harms[durable.ReadPending]("Bytes", cutAt(durable.MaxPayloadBytes-1))},
	{"cuts the largest answer that it finds", "results/largest_json", harms[findAnswers]("Answer", cutAt(once.MaxAnswerBytes-1))},
	{"lists at most a hundred acts", "results/long_lists", harms[audit.ListActs]("Acts", cutAt(100))},
	{"reads at most a thousand records of a history", "results/large_pages", sends(func(_ *broken, r *durable.ReadHistory) {
		r.Limit = min(r.Limit, 1000)
	})},
	{"ignores the limit on later pages of parked effects", "results/owner_pages", sends(func(_ *broken, r *relay.ListParked) {
		if r.After != "" {
			r.Limit = 0
		}
	})},
	{"ignores the event types on later pages", "results/event_pages", sends(func(_ *broken, r *eventlog.ReadEvents) {
		if r.From > 0 {
			r.Filter.EventTypes = nil
		}
	})},
	{"ignores what is due on later pages", "results/partition_pages", sends(func(_ *broken, r *eventlog.ReadPartitions) {
		if r.After != "" {
			r.Due = false
		}
	})},
	{"ignores the trigger on later pages", "results/job_pages", sends(func(_ *broken, r *occurrence.ListOccurrences) {
		if r.After != "" {
			r.Trigger = ""
		}
	})},
	{"ignores the key on later pages", "results/ledger_pages", sends(func(_ *broken, r *ack.ListRefusedDeliveries) {
		if r.After != "" {
			r.Key = ""
		}
	})},
	{"searches a microsecond too far", "results/time_ranges", sends(func(_ *broken, r *occurrence.FindOccurrences) {
		r.Until = r.Until.Add(time.Microsecond)
	})},
	{"prunes jobs a microsecond early", "results/deadlines", sends(func(_ *broken, r *occurrence.PruneOccurrences) {
		r.Age -= time.Microsecond
	})},
	{"prunes answers a microsecond early", "results/deadlines", sends(func(_ *broken, r *retention.Policy) {
		r.Answers -= time.Microsecond
	})},
	{"leases effects a microsecond too briefly", "results/deadlines", sends(func(_ *broken, r *relay.ClaimEffects) {
		r.Lease -= time.Microsecond
	})},
}
