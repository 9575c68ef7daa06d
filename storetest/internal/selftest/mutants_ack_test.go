package selftest

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
)

const (
	inEvidence = "evidence/records_follow_the_rules"
	inStates   = "fixtures/states"
	gates      = "acknowledgment/"
)

// says returns a fault that replaces the steps with an event.
func says(event ack.Event, steps ...ack.Step) fault {
	return sends(func(_ *broken, r *ack.RecordEvidence) {
		var all []ack.Step
		for _, s := range r.Steps {
			if s.Event != event {
				all = append(all, s)
				continue
			}
			all = append(all, steps...)
		}
		r.Steps = all
	})
}

// loses returns a fault that answers requests with an event, and writes nothing.
func loses(event ack.Event) fault {
	return fault{call: func(ctx context.Context, b *broken, req any, next next) (any, error) {
		has := func(steps []ack.Step) bool {
			return slices.ContainsFunc(steps, func(s ack.Step) bool { return s.Event == event })
		}
		switch r := req.(type) {
		case ack.AdmitDelivery:
			if has(r.Steps) {
				return ack.Admitted{Record: ack.Record{Key: r.Key, State: ack.AcknowledgmentPending, Owner: r.Owner, FencingVersion: 1}}, nil
			}
		case ack.RecordEvidence:
			if has(r.Steps) {
				record, err := b.Backend.GetEvidence(ctx, r.Key)
				return ack.Recorded{Record: record}, err
			}
		}
		return next(ctx, req)
	}}
}

var ackMutants = []mutant{
	{"forgets the doubt about an earlier call", gates + "a_refused_repetition_keeps_the_doubt_and_the_key", returns(func(_ *broken, _ ack.AdmitDelivery, res *ack.Admitted, _ *error) { res.Record.Doubtful = false })},
	{"reserves a rejected handoff again", gates + "a_rejected_handoff_is_not_committed_again " + inStates, sends(func(_ *broken, r *ack.AdmitDelivery) {
		if r.Terms.Effect == ack.LocalWithOutbox {
			r.Terms.Effect = ack.Reproducible
		}
	})},
	{"lists only uncertain effects", gates + "the_reconciler_takes_the_calls_of_dead_workers", sends(func(_ *broken, r *ack.ListEvidence) { r.State = ack.EffectIndeterminate })},
	{"forgets how long a provider knows its keys", gates + "a_lost_call_is_looked_up_and_then_repeated", sends(func(_ *broken, r *ack.AdmitDelivery) { r.Terms.ProviderWindow = 0 })},
	{"hides the denials of a reopened record", gates + "an_operator_reopens_an_exhausted_record", returns(func(_ *broken, _ string, r *ack.Record, _ *error) {
		if r.Attempts == 0 {
			r.Denials = 0
		}
	})},
	{"takes an operator for a look-up", gates + "an_operator_grants_one_more_attempt", sends(func(_ *broken, r *ack.RecordEvidence) { r.Operator = "" })},
	{"refuses old messages that have a record", gates + "unfinished_records_outlive_their_retention fixtures/deliveries", returns(func(b *broken, r ack.AdmitDelivery, res *ack.Admitted, _ *error) {
		if !r.PublishedAt.IsZero() && b.clock.Now().Sub(r.PublishedAt) > r.Terms.KeepFor {
			res.Refused = ack.RetentionGap
		}
	})},
	{"forgets up to when it has pruned evidence", gates + "a_raised_retention_runs_nothing_again", sends(func(_ *broken, r *ack.AdmitDelivery) {
		if r.Terms.KeepFor == 0 {
			r.PublishedAt = time.Time{}
		}
	})},
	{"doesn't know which receipts are awaited", gates + "an_awaited_receipt_is_not_pruned", sends(func(_ *broken, r *ack.AdmitDelivery) { r.Steps = nil })},
	{"erases the outcome of a handoff", gates + "erasure_keeps_the_outcome_of_a_handoff", fault{call: func(ctx context.Context, _ *broken, req any, next next) (any, error) {
		v, err := next(ctx, req)
		switch res := v.(type) {
		case ack.Admitted:
			res.Record.HandoffOutcome = ""
			return res, err
		case ack.Recorded:
			res.Record.HandoffOutcome = ""
			return res, err
		}
		return v, err
	}}},
	{"forgets the evidence of local effects", gates + "kill_the_worker_after_local_commit_but_before_acknowledgment", loses(ack.Evidenced)},
	{"forgets what was handed over", gates + "kill_the_worker_after_durable_pending_intent_but_before_effect_attempt " + inStates, loses(ack.Intent)},
	{"takes a lost response for a refusal", gates + "lose_the_provider_response_after_the_external_effect_commits " + gates + "return_a_successful_handler_result_without_durable_evidence", says(ack.ResponseLost, ack.Step{Event: ack.Denied, Value: "lost"})},
	{"lets late workers commit", gates + "expire_the_lease_while_the_first_worker_is_still_running", returns(func(_ *broken, _ ack.RecordEvidence, _ *ack.Recorded, err *error) {
		if countersign.KindOf(*err) == countersign.ErrRefused { //nolint:errorlint // the kind itself
			*err = nil
		}
	})},
	{"ignores fingerprints", gates + "deliver_the_same_key_with_a_changed_payload " + inEvidence + " fixtures/deliveries", sends(func(_ *broken, r *ack.AdmitDelivery) {
		if r.Fingerprints != nil {
			r.Fingerprints = []ack.Fingerprint{{Version: 1}}
		}
	})},
	{"takes an acknowledgment for its confirmation", gates + "fail_the_broker_acknowledgment_after_effect_confirmation fixtures/payment", says(ack.Acknowledging, ack.Step{Event: ack.Acknowledging}, ack.Step{Event: ack.AcknowledgmentConfirmed})},
	{"runs effects however old the message is", gates + "let_the_deduplication_record_expire_before_a_delayed_redelivery", sends(func(_ *broken, r *ack.AdmitDelivery) { r.Terms.KeepFor = 0 })},
	{"doesn't renew", gates + "exhaust_lease_extensions_during_a_slow_effect", loses(ack.Renew)},
	{"repeats calls without an answer", gates + "make_the_evidence_store_unavailable_after_an_effect_attempt " + inStates, sends(func(_ *broken, r *ack.AdmitDelivery) {
		if r.Terms.Effect != "" {
			r.Terms.Effect = ack.Reproducible
		}
	})},
	{"drops deliveries that it refuses", gates + "send_malformed_or_unsupported_message_versions evidence/old_records_are_deleted", returns(func(_ *broken, _ ack.ListRefusedDeliveries, res *ack.RefusedPage, _ *error) { *res = ack.RefusedPage{} })},
	{"never gives up", gates + "replay_a_terminally_failed_item", says(ack.GiveUp, ack.Step{Event: ack.Denied, Value: "failed"})},
	{"counts no anomalies", gates + "redeliver_after_successful_acknowledgment_evidence", returns(func(_ *broken, _ string, res *ack.Record, _ *error) { res.Anomalies = 0 })},
	{"reserves a message for everybody", "evidence/messages_have_one_worker_at_a_time " + inEvidence, returns(func(_ *broken, r ack.AdmitDelivery, res *ack.Admitted, _ *error) {
		if r.Owner != "" {
			res.Record.Owner = r.Owner
		}
	})},
	{"evidence is settled before the commit", "evidence/evidence_commits_with_its_transaction", returns(func(_ *broken, _ ack.RecordEvidence, res *ack.Recorded, _ *error) { res.Settlement = nil })},
	{"keeps old evidence", "evidence/old_records_are_deleted", sends(func(_ *broken, r *ack.AdmitDelivery) { r.Terms.KeepFor = 0 })},
	{"takes any evidence", "evidence/malformed_requests_are_refused", returns(func(_ *broken, _ ack.RecordEvidence, _ *ack.Recorded, err *error) {
		if countersign.KindOf(*err) != nil {
			*err = nil
		}
	})},
	{"carries out repeated requests again", inEvidence, sends(func(_ *broken, r *ack.RecordEvidence) { r.Request = "" })},
	{"has no list of uncertain effects", inEvidence, returns(func(_ *broken, r ack.ListEvidence, res *ack.Page, _ *error) {
		if r.State != "" {
			*res = ack.Page{}
		}
	})},
}
