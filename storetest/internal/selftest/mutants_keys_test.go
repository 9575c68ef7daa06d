package selftest

import (
	"strings"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
)

// keyMutants are typical faults of SQL. Package sqlsweep has many more of them.
var keyMutants = []mutant{
	{"takes the effects of a receipt for equal in any letter case", "values/each_part_of_a_key_counts", sends(func(_ *broken, r *receipt.RecordEffect) {
		r.Key.Effect = strings.ToLower(r.Key.Effect)
	})},
	{"takes the names of sequences for equal in any letter case", "values/sequences_are_kept_apart", sends(func(_ *broken, r *eventlog.ReadTail) {
		r.Sequence.Name = strings.ToLower(r.Sequence.Name)
	})},
	{"ignores the subject of a filter", "values/each_field_of_a_filter_counts", sends(func(_ *broken, r *eventlog.ReadEvents) { r.Filter.Subject = "" })},
	{"takes the owners of leases for equal in any letter case", "relays/owners_and_effects_are_kept_apart", sends(func(_ *broken, r *relay.SettleEffects) {
		r.Owner = strings.ToLower(r.Owner)
	})},
	{"ignores the id of a cursor", "values/pages_begin_and_end_exactly", sends(func(_ *broken, r *durable.ReadPending) { r.AfterID = "" })},
	{"ignores negative priorities", "queues/each_claim_takes_the_next_due_job", eachRecord(func(r *occurrence.Record) {
		r.Priority = max(r.Priority, 0)
	})},
}
