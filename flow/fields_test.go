package flow_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type (
	oldAccount struct{ Plan struct{ Name string } }
	newAccount struct {
		Plan struct {
			Name  string
			Seats int
		}
	}
)

func withSeats(seats int) (account newAccount) {
	account.Plan.Seats = seats
	return account
}

func billOld(*flow.Run, oldAccount) (string, error) { return "by old code", nil }

func TestStrictFlowWithAnUnknownFieldWaitsForNewerCode(t *testing.T) {
	w := newWorld(t)
	strict := flow.Options{Strict: true}
	startWith(w, defineCheckout[newAccount](strict), withSeats(5))
	old := w.newWorker()
	defineCheckout[oldAccount](strict).Handle(old, billOld)

	assert.Len(t, w.checkWorker(old), 1)
	w.work(old)
	w.requireHeld("Seats")

	newer := w.newWorker()
	defineCheckout[newAccount](strict).Handle(newer, func(_ *flow.Run, a newAccount) (string, error) { return fmt.Sprint(a.Plan.Seats), nil })
	w.work(newer, time.Hour)
	w.requireResult("5")
}

func TestUnknownFieldThatIsZeroOrNotStrictHoldsNoFlowThatEnds(t *testing.T) {
	for _, c := range []struct {
		isStrict bool
		seats    int
	}{{true, 0}, {false, 0}, {false, 5}} {
		w := newWorld(t)
		options := flow.Options{Strict: c.isStrict}
		startWith(w, defineCheckout[newAccount](options), withSeats(c.seats))
		old := w.newWorker()
		defineCheckout[oldAccount](options).Handle(old, billOld)

		assert.Empty(t, w.checkWorker(old))
		w.work(old)
		w.requireResult("by old code")
	}
}

type (
	oldPlan struct{ Name string }
	newPlan struct {
		Name  string
		Seats int
	}
	// A contract is the input of a flow with two rounds.
	contract[Plan any] struct {
		Plan      Plan
		IsRenewed bool
	}
)

var teamPlan = newPlan{Name: "team", Seats: 5}

// deployContracts returns a worker for flows that get a plan, charge, and continue. Their result is the second round's
// plan.
func deployContracts[Plan any](w *world, getPlan func(f *flow.Run, plan *Plan) error) *occurrence.Worker {
	worker := w.newWorker()
	kind := defineCheckout[contract[Plan]](flow.Options{})
	kind.Handle(worker, func(f *flow.Run, c contract[Plan]) (string, error) {
		if c.IsRenewed {
			return fmt.Sprint(c.Plan), nil
		}
		if err := errors.Join(getPlan(f, &c.Plan), w.charge(f, "charge"), flow.Sleep(f, "notice", time.Minute)); err != nil {
			return "", err
		}
		c.IsRenewed = true
		return kind.Continue(f, c)
	})
	return worker
}

func keepPlan[Plan any](*flow.Run, *Plan) error { return nil }

// sourcesOfPlans returns each way in which a plan reaches a handler. offered is the result of a step.
func sourcesOfPlans[Plan any](offered Plan) map[string]func(*flow.Run, *Plan) error {
	changed := flow.NewSignal[Plan]("changed").MayBeLeftUnread()
	return map[string]func(*flow.Run, *Plan) error{
		"input": keepPlan[Plan],
		"Await": func(f *flow.Run, plan *Plan) (err error) {
			*plan, err = changed.Await(f, "wait", 0)
			return err
		},
		"First": func(f *flow.Run, plan *Plan) error {
			_, err := flow.First(f, "wait", changed.Into(plan))
			return err
		},
		"Step": func(f *flow.Run, plan *Plan) (err error) {
			*plan, err = flow.Step(f, "offer", func(context.Context, string) (Plan, error) { return offered, nil })
			return err
		},
		"child": func(f *flow.Run, plan *Plan) error {
			child, err := flow.Define[string, Plan]("offer", flow.Options{}).StartChild(f, "offer", "")
			if err == nil {
				*plan, err = child.Wait(f, "offered")
			}
			return err
		},
	}
}

func TestContinueThatWouldDeleteAFieldWaitsForNewerCode(t *testing.T) {
	for name, getPlan := range sourcesOfPlans(teamPlan) {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			old := deployContracts(w, sourcesOfPlans(oldPlan{})[name])
			newer := deployContracts(w, getPlan)
			flow.Define[string, newPlan]("offer", flow.Options{}).Handle(newer, func(*flow.Run, string) (newPlan, error) { return teamPlan, nil })
			var input contract[newPlan]
			if name == "input" {
				input.Plan = teamPlan
			}
			startWith(w, defineCheckout[contract[newPlan]](flow.Options{}), input)
			require.NoError(t, flow.NewSignal[newPlan]("changed").Send(t.Context(), w.db, checkout.Ref("order"), teamPlan))
			w.work(newer)
			w.Advance(time.Minute)

			assert.Len(t, w.checkWorker(old), 1)
			w.work(old)
			w.requireHeld("Continue would delete", "Seats")

			w.work(newer, time.Hour, time.Second)
			w.requireResult("{team 5}")
			w.requireBooked("charge")
		})
	}
}

func TestFlowThatIsHeldAtContinueCanBeCancelled(t *testing.T) {
	w := newWorld(t)
	old := deployContracts(w, keepPlan[oldPlan])
	startWith(w, defineCheckout[contract[newPlan]](flow.Options{}), contract[newPlan]{Plan: teamPlan})
	w.work(old, time.Minute)
	w.requireHeld("Plan.Seats")

	require.NoError(t, checkout.Ref("order").Cancel(t.Context(), w.db, "not needed"))
	w.work(old)
	w.requireFailure(flow.ErrCancelled)
	w.requireBooked("charge", "-charge")
}

func TestContinueIgnoresAFieldThatTheInputCannotKeep(t *testing.T) {
	type webhook struct{ Name string } // looks like a plan
	for name, getPlan := range map[string]func(*flow.Run, *oldPlan) error{
		"another type": func(f *flow.Run, plan *oldPlan) error {
			hook, err := flow.NewSignal[webhook]("changed").Await(f, "wait", 0)
			plan.Name = hook.Name
			return err
		},
		"not read": func(f *flow.Run, plan *oldPlan) error {
			_, err := flow.First(f, "wait", flow.NewSignal[oldPlan]("changed").Into(nil))
			plan.Name = "team"
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			startWith(w, defineCheckout[contract[oldPlan]](flow.Options{}), contract[oldPlan]{})
			require.NoError(t, flow.NewSignal[newPlan]("changed").Send(t.Context(), w.db, checkout.Ref("order"), teamPlan))
			w.work(deployContracts(w, getPlan), time.Minute, time.Second)
			w.requireResult("{team}")
		})
	}
}
