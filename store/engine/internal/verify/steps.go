package verify

import (
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	epochOfJob  = table.With(schema.OccurrenceAt, table.Show("queue_key number trigger_id phase epoch acts"))
	evidenceKey = table.NewQuery(schema.EvidenceTable, "message_key", "", table.Show("message_key"))
)

// step compares the receipt of a step with its job. Release 1c69713 prunes and drops jobs without their steps, so those can be left over.
func (v *verifier) step(what string, r receipt.Receipt) {
	kind, name, _ := jobstep.Parse(r.Key.Effect)
	jobID := r.Key.Occurrence
	epoch := r.Epoch
	needsEvidence := kind == jobstep.Call && len(r.Response) > 0 // else it was erased
	check := func(job *schema.OccurrenceRow) {
		if job == nil || job.Phase > schema.Pruned {
			return
		}
		if epoch > job.Epoch {
			v.wrong(0, "step_epoch", what, "it is of epoch %d, and its job is in epoch %d", epoch, moving(job.Epoch))
		}
		if job.CanRunAgain() && job.Epoch > 0 && !jobstep.IsFlow(job.Trigger) && !job.DecodeActs().IsStopped {
			v.wrong(0, "step_not_stopped", what, "its job is no flow and can run again, which would repeat the step: %s", hiddenRemedy)
		}
		if !needsEvidence {
			return
		}
		refer(v, evidenceKey, schema.EvidenceRow{Key: jobstep.CallKey(jobID, name)}, func(found *schema.EvidenceRow) {
			if found == nil {
				v.wrong(0, "call_evidence", what, "the ledger has no record of this call, so it could be made again")
			}
		})
	}
	refer(v, schema.QueueByScope, schema.QueueRow{Scope: jobstep.Scope(r.Key.Namespace)}, func(queue *schema.QueueRow) {
		if queue == nil {
			return
		}
		refer(v, jobByID, schema.IDRow{Queue: queue.Key, ID: schema.IDOf(jobID)}, func(id *schema.IDRow) {
			if id != nil {
				refer(v, epochOfJob, schema.OccurrenceRowAt(id.Queue, id.Number), check)
			}
		})
	})
}
