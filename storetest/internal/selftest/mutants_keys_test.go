package selftest

import (
	"strings"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
)

// keyMutants are typical faults of SQL. Package sqlsweep has many more of them.
var keyMutants = []mutant{
	{"takes the effects of a receipt for equal in any letter case", "values/each_part_of_a_key_counts", sends(func(_ *broken, r *receipt.RecordEffect) {
		r.Key.Effect = strings.ToLower(r.Key.Effect)
	})},
	{"ignores the id of a cursor", "values/pages_begin_and_end_exactly", sends(func(_ *broken, r *durable.ReadPending) { r.AfterID = "" })},
	{"ignores negative priorities", "queues/each_claim_takes_the_next_due_job", eachRecord(func(r *occurrence.Record) {
		r.Priority = max(r.Priority, 0)
	})},
}
