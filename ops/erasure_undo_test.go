package ops_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type paidOrder = flow.Flow[int, int]

// chargeWith makes a step with this undo.
func chargeWith(undo func(ctx context.Context) error) func(*flow.Run) error {
	return func(f *flow.Run) error {
		_, err := flow.Step(f, "charge", func(context.Context, string) (int, error) { return 1, nil },
			flow.UndoStep(func(ctx context.Context, _ string, _ int) error { return undo(ctx) }))
		return err
	}
}

// defineOrder returns a flow that makes some steps, and then sleeps for a year.
func (s *subjectShop) defineOrder(name string, o flow.Options, steps func(*flow.Run) error) *paidOrder {
	order := flow.Define[int, int](name, o)
	order.Handle(s.worker, func(f *flow.Run, _ int) (int, error) {
		if err := steps(f); err != nil {
			return 0, err
		}
		return 0, flow.Sleep(f, "wait", 365*24*time.Hour)
	})
	return order
}

func (s *subjectShop) startOrder(ctx context.Context, order *paidOrder, id string) flow.Ref[int] {
	ref, err := order.Start(ctx, s.db, 1, &occurrence.RecordOptions{ID: id})
	require.NoError(s, err)
	s.workAfter(0)
	return ref
}

func (s *subjectShop) refund(context.Context) error {
	s.handled = append(s.handled, "refund")
	return nil
}

func TestErasureWaitsForWhatAnUndoOrACleanUpCauses(t *testing.T) {
	type undo = func(ctx context.Context) error
	orders := map[string]func(s *subjectShop, do undo) *paidOrder{
		"step": func(s *subjectShop, do undo) *paidOrder {
			return s.defineOrder("order", flow.Options{}, chargeWith(do))
		},
		"call": func(s *subjectShop, do undo) *paidOrder {
			return s.defineOrder("order", flow.Options{}, func(f *flow.Run) error {
				_, err := flow.Call(f, "charge", func(context.Context, string) (int, error) { return 1, nil },
					func(context.Context, string) (int, bool, error) { return 0, false, nil },
					flow.Undo(func(ctx context.Context, _ string, _ int) error { return do(ctx) },
						func(context.Context, string) (bool, error) { return false, nil }))
				return err
			})
		},
		"child": func(s *subjectShop, do undo) *paidOrder {
			pay, repay := flow.Define[int, int]("pay", flow.Options{}), flow.Define[int, int]("repay", flow.Options{})
			pay.Handle(s.worker, func(*flow.Run, int) (int, error) { return 1, nil })
			repay.Handle(s.worker, func(f *flow.Run, _ int) (int, error) {
				return flow.Step(f, "refund", func(ctx context.Context, _ string) (int, error) { return 0, do(ctx) })
			})
			return s.defineOrder("order", flow.Options{}, func(f *flow.Run) error {
				child, err := pay.StartChild(f, "charge", 1, flow.UndoChild(repay))
				if err == nil {
					_, err = child.Wait(f, "paid")
				}
				return err
			})
		},
		"clean-up": func(s *subjectShop, do undo) *paidOrder {
			order := s.defineOrder("order", flow.Options{GivesUp: true}, func(*flow.Run) error { return nil })
			order.OnGiveUp(s.worker, func(ctx context.Context, _ int, _ occurrence.Claimed, _ error) error { return do(ctx) })
			return order
		},
	}
	for name, define := range orders {
		t.Run(name, func(t *testing.T) {
			s := newSubjectShop(t)
			ref := s.startOrder(s.ofAda, define(s, func(ctx context.Context) error {
				s.record(ctx, "refund", occurrence.RecordOptions{Delay: time.Hour})
				s.record(ctx, "named refund", occurrence.RecordOptions{Delay: time.Hour, DataSubject: "ada"})
				s.record(ctx, "come back", occurrence.RecordOptions{Delay: 30 * 24 * time.Hour})
				return nil
			}), "1")
			s.record(s.ofAda, "reminder", occurrence.RecordOptions{Delay: time.Hour})
			require.NoError(t, ref.Cancel(t.Context(), s.db, ""))
			undoing := s.erase(t.Context(), "ada")
			require.Len(t, undoing.Remains, 1)
			assert.Contains(t, undoing.Remains[0].Obstacle, "cancel -without-undo")
			assert.Empty(t, undoing.NotUndone)

			s.workAfter(0)
			owing := s.erase(t.Context(), "ada")
			assert.Len(t, owing.Remains, 2)
			assert.Contains(t, owing.Warnings[len(owing.Warnings)-1], "not due for over a week")

			assert.ElementsMatch(t, []string{"refund", "named refund"}, s.workAfter(60*24*time.Hour))
			assert.True(t, s.erase(t.Context(), "ada").IsComplete)
			assert.Zero(t, s.countRows("data_subjects"))
		})
	}
}

func TestErasureDoesNotDiscardTheMessageOfAnUndo(t *testing.T) {
	s := newSubjectShop(t)
	order := s.defineOrder("order", flow.Options{}, func(f *flow.Run) error {
		_, err := flow.Tx(f, s.db, "charge", func(context.Context, *memory.Tx) (int, error) { return 1, nil },
			flow.UndoTx(func(ctx context.Context, tx *memory.Tx, _ int) error {
				return relay.Send(ctx, tx, relay.Message{Kind: "refund", Payload: []byte("1")})
			}))
		return err
	})
	require.NoError(t, s.startOrder(s.ofAda, order, "1").Cancel(t.Context(), s.db, ""))
	s.workAfter(0)

	outcome := s.erase(t.Context(), "ada")

	require.Len(t, outcome.Remains, 1)
	assert.Contains(t, outcome.Remains[0].Obstacle, "refund")
	countersigntest.Outbox[int](t, s.db, "refund", 1)
}

func TestErasureEndsTheParentOfAChildThatIsBeingUndone(t *testing.T) {
	s := newSubjectShop(t)
	isBankDown := true
	child := s.defineOrder("room", flow.Options{}, func(f *flow.Run) error {
		err := chargeWith(func(ctx context.Context) error {
			if isBankDown {
				return errors.New("status 503")
			}
			return s.refund(ctx)
		})(f)
		if err != nil {
			return err
		}
		return occurrence.Never(errors.New("the room is taken"))
	})
	s.startOrder(s.ofAda, s.defineOrder("trip", flow.Options{}, func(f *flow.Run) error {
		if err := chargeWith(s.refund)(f); err != nil {
			return err
		}
		_, err := child.StartChild(f, "room", 1)
		return err
	}), "1")

	outcome := s.erase(t.Context(), "ada")

	require.Len(t, outcome.Remains, 1)
	assert.Equal(t, "room", outcome.Remains[0].Flow)
	require.Len(t, outcome.NotUndone, 1)
	assert.Equal(t, "trip", outcome.NotUndone[0].Flow)
	isBankDown = false
	assert.Equal(t, []string{"refund"}, s.workAfter(time.Hour))
	assert.True(t, s.erase(t.Context(), "ada").IsComplete)
}

func TestErasureWaitsForTheUndosOfASharedFlow(t *testing.T) {
	s := newSubjectShop(t)
	order := s.defineOrder("order", flow.Options{}, chargeWith(s.refund))
	ref, err := order.Start(s.ofAda, s.db, 1, &occurrence.RecordOptions{UniqueKey: "cart-7"})
	require.NoError(t, err)
	s.workAfter(0)
	require.NoError(t, ref.Cancel(t.Context(), s.db, ""))

	undoing := s.erase(t.Context(), "ada")

	require.Len(t, undoing.Remains, 1)
	assert.Contains(t, undoing.Remains[0].Obstacle, "cancel -without-undo")
	assert.Empty(t, undoing.LeftAlone)
	assert.Equal(t, []string{"refund"}, s.workAfter(0))
	undone := s.erase(t.Context(), "ada")
	assert.True(t, undone.IsComplete)
	assert.Len(t, undone.LeftAlone, 1)
}

func TestErasuresNameTheFlowsThatTheyDoNotUndo(t *testing.T) {
	acme := countersign.Namespace{EventStore: "default", Name: "acme"}
	for name, erase := range map[string]func(s *subjectShop, d ops.Decision) ([]ops.FlowNotUndone, []string, error){
		"person": func(s *subjectShop, d ops.Decision) ([]ops.FlowNotUndone, []string, error) {
			outcome, err := ops.EraseDataSubject(s.Context(), s.db, d, "ada", nil)
			return outcome.NotUndone, outcome.Warnings, err
		},
		"tenant": func(s *subjectShop, d ops.Decision) ([]ops.FlowNotUndone, []string, error) {
			outcome, err := ops.EraseTenant(s.Context(), s.db, d, acme, nil)
			return outcome.NotUndone, outcome.Warnings, err
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSubjectShop(t)
			ctx := countersign.WithTenant(s.ofAda, acme)
			paid := s.defineOrder("paid", flow.Options{PerTenant: true}, chargeWith(s.refund))
			free := s.defineOrder("free", flow.Options{PerTenant: true}, func(*flow.Run) error { return nil })
			s.startOrder(ctx, paid, "order-1")
			s.startOrder(ctx, free, "order-2")
			for _, d := range []ops.Decision{{DryRun: true}, {Operator: "ann", Reason: "asked"}} {
				flows, warnings, err := erase(s, d)
				require.NoError(t, err)
				require.Len(t, flows, 1)
				assert.Equal(t, ops.FlowNotUndone{Subject: flows[0].Subject, Flow: "paid", ID: "order-1", Steps: []string{"charge"}}, flows[0])
				assert.Contains(t, warnings[len(warnings)-1], `"order-1" (`+string(flows[0].Subject))
			}
			assert.Empty(t, s.workAfter(time.Hour))
		})
	}
}

func TestErasureOfAnIDWaitsForACancelledFlow(t *testing.T) {
	s := newSubjectShop(t)
	ref := s.startOrder(t.Context(), s.defineOrder("order", flow.Options{}, chargeWith(s.refund)), "order-7")
	require.NoError(t, ref.Cancel(t.Context(), s.db, ""))
	erase := func() bool {
		plan, err := ops.PlanErasure(t.Context(), s.db, ops.ErasureQuery{ID: "order-7"})
		require.NoError(t, err)
		outcome, err := ops.EraseAll(t.Context(), s.db, ops.Decision{Operator: "ann", Reason: "asked"}, plan, nil)
		require.NoError(t, err)
		return outcome.IsComplete
	}
	assert.False(t, erase())
	assert.Equal(t, []string{"refund"}, s.workAfter(0))
	assert.True(t, erase())
}
