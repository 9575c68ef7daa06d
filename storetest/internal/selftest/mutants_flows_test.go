package selftest

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/storetest/internal/cases/flows"
	"github.com/countersign/countersign/storetest/internal/catalogue"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/suite"
)

const (
	inFlowRaces = "flows/a_signal_meets_the_beginning_of_its_wait " +
		"flows/the_last_children_end_at_once flows/a_child_ends_as_its_parent_begins_to_wait " +
		"flows/a_cancellation_meets_the_beginning_of_a_wait flows/a_cancellation_meets_the_completion"
	inRoundRaces = "flows/a_signal_meets_the_end_of_a_round flows/a_cancellation_meets_the_end_of_a_round"
	inFirstRaces = "flows/a_source_meets_the_beginning_of_first flows/two_sources_of_first_come_at_once"
	inRounds     = "flows/each_round_makes_and_undoes_its_own_steps flows/each_value_can_have_the_size_of_a_payload"
	inLongFlows  = "flows/signals_and_their_ids_carry_over flows/a_closed_signal_stays_closed_in_later_rounds flows/the_status_outlasts_rounds_and_the_end " +
		"flows/a_cancellation_meets_the_end_of_an_irreversible_round flows/a_source_meets_the_timeout_of_first"
	inEachStep     = "flows/each_kind_of_step_is_made_and_undone_once"
	inSignals      = "flows/signals_are_taken_once_and_in_order"
	inHeldFlows    = "flows/a_flow_is_held_and_never_quarantined"
	inClosingWaits = "flows/a_signal_meets_the_deadline_of_a_closing_wait flows/a_late_sender_can_commit"
)

// losingReceipts returns a fault that leaves out a kind of writes to the table that has the histories.
func losingReceipts(kind driver.Kind) fault {
	return fault{driver: &driverFault{writes: func(writes []driver.Write) []driver.Write {
		return slices.DeleteFunc(writes, func(w driver.Write) bool { return w.Kind == kind && w.Table.Name == "effect_receipts" })
	}}}
}

var flowMutants = []mutant{
	{"does not lock jobs", inFlowRaces + " " + inRoundRaces + " " + inFirstRaces + " flows/a_cancellation_meets_an_irreversible_step flows/a_signal_meets_its_timeout flows/a_second_signal_meets_a_closing_wait flows/concurrent_flows_end_whole_or_undone", fault{driver: &driverFault{unlocked: "occurrences"}}},
	{"reads a history before it has the lock", inFlowRaces, fault{driver: &driverFault{readsEarly: true}}},
	{"replaces no entry of a history", inEachStep + " " + inSignals + " " + inClosingWaits + " " + inLongFlows + " flows/a_child_fails_as_all_begins_to_wait flows/a_signal_meets_the_end flows/a_cancellation_leaves_a_step_without_an_undo_behind", losingReceipts(driver.Put)},
	{"deletes no entry of a history", inRounds + " flows/overlooked_signals_are_listed_until_they_are_dismissed flows/the_history_stays_as_long_as_its_flow flows/unread_signals_are_listed_until_they_go flows/operators_list_and_dismiss_unread_signals", losingReceipts(driver.Delete)},
	{"inserts no entry of a history", "flows/operators_are_warned_of_an_old_key", losingReceipts(driver.Insert)},
	{"does not hear that a flow has ended", "flows/another_process_waits_for_the_end", fault{driver: &driverFault{isDeaf: true}}},
	{"commits the transaction of a step or a signal that has failed", "flows/rows_commit_with_the_outcome_of_their_step flows/requests_commit_with_their_transaction flows/a_flow_cancels_itself_together_with_its_rows " +
		"flows/a_clean_up_commits_with_a_bad_end_and_is_erased_with_its_flow", fault{
		atomically: func(ctx context.Context, b *broken, body func(context.Context, store.Backend) error) (own error) {
			err := b.handle.Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
				own = body(ctx, b.within(tx))
				return nil
			})
			return errors.Join(own, err)
		}}},
	{"only says that it has taken a flow over", "flows/a_lost_lease_commits_nothing", instead(func(ctx context.Context, b *broken, r claiming, next func(claiming) (any, error)) (claimed any, err error) {
		if r.Worker != "current" {
			return next(r)
		}
		_ = b.handle.Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
			claimed, err = tx.ClaimOccurrences(ctx, r)
			return model.ErrBody
		})
		return claimed, err
	})},
	{"ignores the order key of a flow", "flows/an_order_key_is_kept_while_held_and_undoing flows/a_cycle_of_order_keys_is_reported_until_a_cancellation", eachRecord(func(r *occurrence.Record) { r.OrderKey = "" })},
	{"shows a held flow as quarantined", inHeldFlows, shows(func(o *occurrence.Occurrence) {
		if !o.HeldSince.IsZero() {
			o.State = occurrence.Quarantined
		}
	})},
	{"only says that a held flow is retried", inHeldFlows + " flows/a_retry_meets_the_replay_of_a_held_child", instead(func(context.Context, *broken, occurrence.RetryQuarantined, func(occurrence.RetryQuarantined) (any, error)) (any, error) {
		return occurrence.Settled{}, nil
	})},
	{"gives a flow to any worker", "flows/only_its_own_worker_claims_a_flow", sends(func(_ *broken, r *claiming) {
		if len(r.Triggers) == 0 {
			r.Triggers = []string{"order", flows.OrderFlow.Trigger()}
		}
	})},
	{"starts the application's flows in a tenant's queue", "flows/each_queue_has_its_own_flows", sends(func(_ *broken, r *recordAll) {
		if r.Scope == countersign.Application(r.Scope.EventStore) {
			r.Scope = countersign.Namespace{EventStore: r.Scope.EventStore, Name: "application"}.Scope()
		}
	})},
	{"does not say what a flow waits for", "results/flows " + inEachStep, shows(func(o *occurrence.Occurrence) { o.WaitsFor = "" })},
}

// hidingEngine returns a harness whose stores have all interfaces and no port, like one that is not built on the
// engine.
func hidingEngine(where func(b *broken) bool) suite.Harness {
	return fault{carrier: func(b *broken) port.Carrier {
		if where(b) {
			return port.Pass(nil)
		}
		return b.Carrier
	}}.harness()
}

func TestFlowsAreListedAsMissingIfTheEngineIsHidden(t *testing.T) {
	cases := slices.DeleteFunc(catalogue.Cases(), func(c suite.Case) bool { return !slices.Contains(c.Needs, suite.NeedFlows) })
	for name, h := range map[string]suite.Harness{
		"everywhere":      hidingEngine(func(*broken) bool { return true }),
		"in transactions": hidingEngine(func(b *broken) bool { return b.outside != nil }),
	} {
		v := verdictOf(t, func(t suite.T) { catalogue.RunAll(t, h, cases) })
		if want := "missing: " + string(suite.NeedFlows) + "; not run: results, queues, limits, flows"; v.Failed() || !strings.Contains(strings.Join(v.Log, "\n"), want) {
			t.Errorf("%s: want %q in the log, got %+v", name, want, v)
		}
		for _, c := range cases { // as a program does that knows nothing of the need
			if v := c.Try(t.Context(), h); v.Failed() || !strings.Contains(strings.Join(v.Log, "\n"), string(suite.NeedFlows)) {
				t.Errorf("%s: want the case to say that it has not run, got %+v", name, v)
			}
		}
	}
}
