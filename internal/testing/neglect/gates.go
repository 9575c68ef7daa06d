package neglect

import (
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ops"
)

const gateLease = 20 * time.Minute

// addGate lets a gate of its own begin an attempt after some time, and record some steps.
func (f *filler) addGate(name string, after time.Duration, effect ack.EffectShape, want ops.Place, steps ...ack.Step) {
	key := name + ":1"
	f.after(after, func() {
		terms := ack.Terms{Effect: effect, Lease: gateLease}
		f.check(f.db.AdmitDelivery(f.ctx, ack.AdmitDelivery{Key: key, Delivery: "d", Owner: "w", Attempt: "a", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: terms}))
		if len(steps) > 0 {
			f.check(f.db.RecordEvidence(f.ctx, ack.RecordEvidence{Key: key, Owner: "w", FencingVersion: 1, Steps: steps}))
		}
	})
	want.Kind = ops.GatePlace
	want.Name = name
	if !want.Since.IsZero() {
		want.Oldest = countersign.NewSubject(countersign.DeliverySubject, key)
	}
	f.expect(want)
}

func (f *filler) addGates() {
	const call = ack.ExternalWithoutLookup
	denied := ack.Step{Event: ack.Denied, Value: "no"}
	evidenced := ack.Step{Event: ack.Evidenced, Value: "charge"}
	committed := ack.Step{Event: ack.LocalCommitted, Value: "row"}
	giveBack := ack.Step{Event: ack.GiveBack}

	f.addGate("abandoned", 0, call, ops.Place{Stuck: 1, Since: f.at(gateLease)})
	f.addGate("in-doubt", time.Hour, call, ops.Place{Stuck: 1, Since: f.at(time.Hour)}, ack.Step{Event: ack.ResponseLost}, giveBack)
	f.addGate("silent", 2*time.Hour, ack.Reproducible, ops.Place{Stuck: 1, Since: f.at(2 * time.Hour), Note: "1 message has stopped coming"}, denied, giveBack)
	f.addGate("uncommitted", 3*time.Hour, call, ops.Place{
		Stuck: 1, Since: f.at(3 * time.Hour), Note: "1 effect confirmed, and not acknowledged yet; 1 message has stopped coming",
	}, evidenced, giveBack)
	f.after(4*time.Hour, func() { // it comes again, and gets no further
		steps := []ack.Step{{Event: ack.Reserve}, giveBack}
		f.check(f.db.RecordEvidence(f.ctx, ack.RecordEvidence{Key: "uncommitted:1", Owner: "w", Steps: steps}))
		f.check(f.db.RecordEvidence(f.ctx, ack.RecordEvidence{Key: "in-doubt:1", Owner: "w", Steps: steps}))
	})
	f.addGate("given-up", 0, call, ops.Place{Failed: 1, Note: "1 was given up"}, ack.Step{Event: ack.GiveUp, Value: "no"})
	f.addGate("done", 0, call, ops.Place{}, evidenced, committed, ack.Step{Event: ack.Acknowledging})
	f.addGate("retrying", Duration, call, ops.Place{Waiting: 1, Since: f.at(Duration)}, denied, giveBack)
	f.addGate("running", Duration, call, ops.Place{Running: 1})
	f.addGate("countersign.call", 0, call, ops.Place{}, denied, giveBack) // a job's call that has certainly failed

	f.after(Duration, func() {
		f.check(f.db.AdmitDelivery(f.ctx, ack.AdmitDelivery{Key: "refusing:1", Delivery: "d", Malformed: "no amount"}))
	})
	f.expect(ops.Place{Kind: ops.GatePlace, Name: "refusing", Failed: 1, Refused: 1, FailedAt: f.at(Duration), RefusedAt: f.at(Duration), Refusal: ack.Malformed, Note: "1 delivery was refused"})
}
