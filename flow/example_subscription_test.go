package flow_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

type (
	Plan    string
	Paid    struct{ Until time.Time }
	Summary struct{ Months int }

	// State is what one round of a subscription passes on to the next.
	State struct {
		Plan   Plan
		Renews time.Time
		Months int
	}
)

var (
	Subscription = flow.Define[State, Summary]("subscription", flow.Options{Strict: true})
	PlanChanged  = flow.NewSignal[Plan]("plan-changed")
	Ended        = flow.NewSignal[struct{}]("ended")
	Progress     = flow.NewStatus[Paid]()
)

// InvoicePaid says that a customer has paid an invoice by hand. AwaitOnly closes a signal for good, so each invoice has its own.
func InvoicePaid(invoice int) flow.Signal[struct{}] {
	return flow.NewSignal[struct{}](fmt.Sprint("invoice-paid-", invoice))
}

func renew(f *flow.Run, s State) (State, error) {
	s.Months++
	_, err := flow.Step(f, "charge", chargeCard(s))
	if errors.Is(err, ErrDeclined) { // without a payment within a week, the flow fails
		_, err = InvoicePaid(s.Months).AwaitOnly(f, "payment", 7*24*time.Hour)
	}
	s.Renews = s.Renews.AddDate(0, 1, 0)
	return s, err
}

// chargeCard stands for a payment provider, which declines the card in March.
func chargeCard(s State) func(context.Context, string) (struct{}, error) {
	return func(context.Context, string) (struct{}, error) {
		if s.Renews.Month() == time.March {
			fmt.Println("declined for", s.Plan, "in", s.Renews.Month())
			return struct{}{}, ErrDeclined
		}
		fmt.Println("charged for", s.Plan, "in", s.Renews.Month())
		return struct{}{}, nil
	}
}

// A calendar is a clock that the example moves by hand.
type calendar struct{ days atomic.Int32 }

func (c *calendar) Now() time.Time {
	return time.Date(2030, time.January, 1+int(c.days.Load()), 0, 0, 0, 0, time.UTC)
}

// A subscription waits for its renewal or for a change, and then begins its next round.
func ExampleFlow_Continue() {
	ctx := context.Background()
	clock := &calendar{}
	db := memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: clock})
	worker := newQuietWorker(db)

	Subscription.Handle(worker, func(f *flow.Run, s State) (Summary, error) {
		Progress.Set(f, Paid{Until: s.Renews})

		var plan Plan
		winner, err := flow.First(f, "wait", flow.Until(s.Renews), PlanChanged.Into(&plan), Ended.Into(nil))
		switch {
		case winner == Ended:
			return Summary{Months: s.Months}, err
		case winner == PlanChanged:
			s.Plan = plan
		case errors.Is(err, flow.ErrTimeout):
			s, err = renew(f, s)
		}
		if err != nil {
			return Summary{}, err
		}
		return Subscription.Continue(f, s)
	})
	passDays := func(days int) {
		for range days {
			clock.days.Add(1)
			runDueFlows(ctx, worker)
		}
	}

	ref, err := Subscription.Start(ctx, db, State{Plan: "basic", Renews: clock.Now().AddDate(0, 1, 0)}, &occurrence.RecordOptions{ID: "ann"})
	panicOn(err)
	passDays(40)
	panicOn(PlanChanged.Send(ctx, db, ref, "premium"))
	passDays(22)
	panicOn(InvoicePaid(2).Send(ctx, db, ref, struct{}{}))
	passDays(1)

	paid, err := Progress.Read(ctx, db, Subscription.Ref("ann"))
	panicOn(err)
	fmt.Println("paid until", paid.Until.Month())

	panicOn(Ended.Send(ctx, db, ref, struct{}{}))
	passDays(1)
	summary, err := ref.Wait(ctx, db)
	panicOn(err)
	fmt.Println("ended after", summary.Months, "renewals")
	// Output:
	// charged for basic in February
	// declined for premium in March
	// paid until April
	// ended after 2 renewals
}
