// Package storedsteps writes steps for a job that is no flow, as the databases of formats before 8 have them. No code
// runs such steps, but they are still shown, pruned, erased and exported, and an operator can settle their calls.
package storedsteps

import (
	"context"
	"crypto/rand"
	"encoding/json"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
)

// Write stores the result of a step, or the duration of a sleep.
func Write(ctx context.Context, db receipt.Store, job occurrence.Claimed, kind jobstep.Kind, name string, value any) error {
	text, err := json.Marshal(value)
	if err != nil {
		return err
	}
	effect := receipt.Effect{Key: jobstep.Key(job.Scope, job.ID, kind, name), Epoch: job.Epoch}
	_, err = db.RecordEffect(ctx, receipt.RecordEffect{Effect: effect, Response: text})
	return err
}

// WriteCall stores a call that was answered with a string.
func WriteCall(ctx context.Context, db ack.Ledger, job occurrence.Claimed, name, result string) error {
	text, err := json.Marshal(result)
	if err != nil {
		return err
	}
	answered := ack.Step{Event: ack.Evidenced, Value: jobstep.Answered}
	return writeCall(ctx, db, job, name, answered, ack.JobCall{Result: string(text)})
}

// WriteLostCall stores a call that is in doubt. Its result would be a string. The job stays claimed.
func WriteLostCall(ctx context.Context, db ack.Ledger, job occurrence.Claimed, name, reason string) error {
	return writeCall(ctx, db, job, name, ack.Step{Event: ack.ResponseLost, Value: reason}, ack.JobCall{Error: reason})
}

func writeCall(ctx context.Context, db ack.Ledger, job occurrence.Claimed, name string, end ack.Step, outcome ack.JobCall) error {
	key := jobstep.CallKey(job.ID, name)
	owner := rand.Text()
	admitted, err := db.AdmitDelivery(ctx, ack.AdmitDelivery{
		Request: rand.Text(), Key: key, Owner: owner, Attempt: owner, Delivery: job.ID,
		Fingerprints: []ack.Fingerprint{ack.FingerprintOf(1, name)},
		Terms:        ack.Terms{Version: 1, Effect: ack.ExternalWithoutLookup, Lease: ack.DefaultLease},
		Job: ack.JobCall{
			Scope: job.Scope, Lease: job.Lease, ProviderKey: jobstep.ProviderKey(job.GlobalID, name),
			Form: `{"zero":"","takes_id":true}`,
		},
	})
	if err != nil {
		return err
	}
	outcome.Scope = job.Scope
	outcome.Lease = job.Lease
	_, err = db.RecordEvidence(ctx, ack.RecordEvidence{
		Request: rand.Text(), Key: key, Owner: owner, FencingVersion: admitted.Record.FencingVersion,
		Steps: []ack.Step{end, {Event: ack.GiveBack}}, Job: outcome,
	})
	return err
}
