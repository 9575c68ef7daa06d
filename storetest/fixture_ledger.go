package storetest

import (
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
)

// A ledgerContract has the terms of a scenario about acknowledgments.
type ledgerContract struct {
	Version           uint32
	Effect            ack.EffectShape
	HandoffIsComplete bool  `json:"handoff_is_complete"`
	AttemptLimit      int   `json:"attempt_limit"`
	LeaseMS           int64 `json:"lease_ms"`
	ProviderWindowMS  int64 `json:"provider_window_ms"`
	EvidenceMS        int64 `json:"evidence_ms"`
}

func (c ledgerContract) terms() ack.Terms {
	ms := func(n int64) time.Duration { return time.Duration(n) * time.Millisecond }
	return ack.Terms{Version: c.Version, Effect: c.Effect, HandoffIsComplete: c.HandoffIsComplete, AttemptLimit: c.AttemptLimit, Lease: ms(c.LeaseMS), ProviderWindow: ms(c.ProviderWindowMS), KeepFor: ms(c.EvidenceMS)}
}

// ledgerOperation has the fields of operations on a ledger. Reason is one of the work queue's, too.
type ledgerOperation struct {
	Delivery       string
	Key            string
	Fingerprint    string
	PublishedAt    *int64 `json:"published_at"`
	Owner          string
	FencingVersion number `json:"fencing_version"`
	Handoff        string
	Attempt        string
	ProviderKey    string `json:"provider_key"`
	Evidence       string
	Reference      string
}

// ledgerRequest returns the request of a step.
func (s scenario) ledgerRequest(op operation, began time.Time) any {
	if op.Type == string(ack.Admit) {
		req := ack.AdmitDelivery{Key: op.Key, Delivery: op.Delivery, Terms: s.Contract.terms()}
		if op.Fingerprint != "" {
			req.Fingerprints = []ack.Fingerprint{ack.FingerprintOf(1, op.Fingerprint)}
		}
		if op.PublishedAt != nil {
			req.PublishedAt = began.Add(time.Duration(*op.PublishedAt) * time.Millisecond)
		}
		return req
	}
	value := op.Handoff + op.Attempt + op.Evidence + op.Reference + op.Reason // each has one of them at most
	return ack.RecordEvidence{Key: op.Key, Owner: op.Owner, FencingVersion: uint64(op.FencingVersion), Steps: []ack.Step{{Event: ack.Event(op.Type), Value: value, ProviderKey: op.ProviderKey}}}
}

// replayLedger carries out the steps. After each step it compares the result and the whole ledger.
func (s scenario) replayLedger(on *session) {
	on.Helper()
	began := microseconds(on.db.clock.Now())
	for i, st := range s.Steps {
		what := fmt.Sprintf("scenario %s, step %d of %d, %s", s.ID, i+1, len(s.Steps), st.Op.Type)
		result := object{"outcome": "ok"}
		switch st.Op.Type {
		case "advance":
			on.db.clock.pass(time.Duration(st.Op.MS) * time.Millisecond)
		case "crash_recover":
			if err := on.db.close(); err != nil {
				on.Errorf("close: %v", err)
			}
			on.store = on.db.handle()
		default:
			a := ask(on.Context(), on.store, s.ledgerRequest(st.Op, began))
			if a.err == nil && !a.settlement.Settled() {
				on.Fatalf("%s: the result is not settled", what)
			}
			result = ledgerResult(a)
		}
		if want, got := withoutNull(st.Expect.Result), withoutNull(result); want != got {
			on.Fatalf("%s: wrong result:\n%s", what, diffLines(want, got))
		}
		image, err := ledgerImage(on, began)
		if err != nil {
			on.Fatalf("%s: %v", what, err)
		}
		if want, got := withoutNull(st.Expect.Image), withoutNull(image); want != got {
			on.Fatalf("%s: the ledger holds something else:\n%s", what, diffLines(want, got))
		}
	}
}

func ledgerResult(a answer) object {
	refused := func(reason any) object { return object{"outcome": "refused", "reason": reason} }
	decided := func(outcome string, r ack.Record) object {
		d := ack.Decide(r)
		return object{"outcome": outcome, "decision": object{"acknowledge": d.Acknowledge, "next": d.Next}}
	}
	wrong, isRefused := errors.AsType[*ack.RefusedError](a.err)
	_, isReserved := errors.AsType[*ack.ReservedError](a.err)
	switch v := a.value.(type) {
	case ack.Admitted:
		switch {
		case v.Refused == ack.Conflict:
			return decided("conflict", ack.Record{State: ack.Conflicting})
		case v.Refused != "":
			return refused(v.Refused)
		}
		return decided("ok", v.Record)
	case ack.Recorded:
		return decided("ok", v.Record)
	}
	switch {
	case isRefused:
		return refused(wrong.Reason)
	case isReserved:
		return refused("reserved")
	case errors.Is(a.err, countersign.ErrMalformed):
		return refused("malformed")
	}
	return object{"outcome": fmt.Sprint(a.err)}
}

func ledgerImage(on *session, began time.Time) (object, error) {
	records, err := allEvidence(on)
	text := func(s string) any {
		if s == "" {
			return nil
		}
		return s
	}
	return object{"now": since(began, microseconds(on.db.clock.Now())), "records": items(records, func(r ack.Record) any {
		return object{
			"key": r.Key, "state": r.State, "owner": text(r.Owner), "fencing_version": r.FencingVersion, "lease_until": since(began, r.LeaseUntil), "attempts": r.Attempts,
			"evidence": text(r.Evidence), "reference": text(r.Reference), "deliveries": r.Deliveries, "anomalies": r.Anomalies, "conflicts": r.Conflicts,
		}
	})}, err
}
