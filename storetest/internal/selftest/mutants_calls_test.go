package selftest

import (
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/retention"
)

const (
	resolvesCalls = "flows/a_call_in_doubt_waits_for_an_operator"
	takesCalls    = "flows/a_call_outlives_its_worker"
	keepsCalls    = "flows/a_call_in_doubt_outlives_its_flow"

	prunesChildren = "flows/children_are_deleted_with_their_pruned_parent"
	expiresIDs     = "flows/an_expired_id_starts_a_flow_without_a_past"
)

var callMutants = []mutant{
	{"keeps the ids of jobs for ever", expiresIDs, sends(func(_ *broken, p *retention.Policy) { p.JobIDs = 0 })},
	{"deletes the ids of jobs unasked", prunesChildren, sends(func(_ *broken, p *retention.Policy) { p.JobIDs = p.Jobs })},
	{"takes a call for a delivery", resolvesCalls, sends(func(_ *broken, r *ack.AdmitDelivery) { r.Job = ack.JobCall{} })},
	{"loses the result of an operator", resolvesCalls, sends(func(_ *broken, r *ack.AdmitDelivery) { r.Job.Result = "" })},
	{"drops the error of a call", "flows/a_call_has_its_error_while_it_is_in_doubt", sends(func(_ *broken, r *ack.RecordEvidence) { r.Job.Error = "" })},
	{"loses the result of a call", takesCalls, sends(func(_ *broken, r *ack.RecordEvidence) { r.Job.Result = "" })},
	{"believes a look-up while the call runs", takesCalls, returns(func(_ *broken, _ ack.AdmitDelivery, a *ack.Admitted, _ *error) { a.Record.DeliveryEnds = time.Time{} })},
}
