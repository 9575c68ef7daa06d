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
		Day    int // of the month, to which Renews returns after a short month
		Months int
	}
)

var (
	Subscription = flow.Define[State, Summary]("subscription", flow.Options{Strict: true})
	PlanChanged  = flow.NewSignal[Plan]("plan-changed")
	Ended        = flow.NewSignal[struct{}]("ended")
	Progress     = flow.NewStatus[Paid]()
)

func handleSubscriptions(worker *occurrence.Worker, renew func(*flow.Run, State) (State, error)) {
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
}

// InvoicePaid says that a customer has paid an invoice by hand. AwaitOnly closes a signal for good, so each invoice has its own.
func InvoicePaid(invoice int) flow.Signal[struct{}] {
	return flow.NewSignal[struct{}](fmt.Sprint("invoice-paid-", invoice))
}

// renew charges the card and moves the date. If the card is declined, it waits for the customer to pay that invoice.
//
// chargeCard sends the invoice as its idempotency key, and findPayment asks whether that invoice is paid, by card or by
// hand. Each retry of a declined card needs a new key, such as invoice + "/2". If two tenants can use the same flow id,
// add the tenant to the invoice.
func (b Billing) renew(f *flow.Run, s State) (State, error) {
	s.Months++
	invoice := f.ID() + "/" + s.Renews.Format(time.DateOnly) // the same in whichever round
	_, err := flow.Call(f, "charge", b.chargeCard(invoice, s), b.findPayment(invoice))
	if errors.Is(err, ErrDeclined) { // without a payment within a week, the flow fails
		_, err = InvoicePaid(s.Months).AwaitOnly(f, "payment", 7*24*time.Hour)
	}
	s.Day = max(s.Day, s.Renews.Day())
	s.Renews = s.Renews.AddDate(0, 1, s.Day-s.Renews.Day())
	if s.Renews.Day() != s.Day { // the month is too short, so go back to its last day
		s.Renews = s.Renews.AddDate(0, 0, -s.Renews.Day())
	}
	return s, err
}

// Billing renews subscriptions.
type Billing struct{ Invoices }

// Invoices is the API of a payment provider.
type Invoices interface {
	// chargeCard sends the invoice as its idempotency key, instead of the step's key.
	chargeCard(invoice string, s State) func(context.Context, string) (struct{}, error)
	// findPayment reports whether the invoice is paid, by card or by hand.
	findPayment(invoice string) func(context.Context, string) (struct{}, bool, error)
}

// A Provider has the invoices that are paid. It declines the card in March.
type Provider map[string]bool

func (p Provider) chargeCard(invoice string, s State) func(context.Context, string) (struct{}, error) {
	return func(context.Context, string) (struct{}, error) {
		if s.Renews.Month() == time.March {
			fmt.Println("declined for", s.Plan, "in", s.Renews.Month())
			return struct{}{}, ErrDeclined
		}
		fmt.Println("charged for", s.Plan, "in", s.Renews.Month())
		p[invoice] = true
		return struct{}{}, nil
	}
}

func (p Provider) findPayment(invoice string) func(context.Context, string) (struct{}, bool, error) {
	return func(context.Context, string) (struct{}, bool, error) { return struct{}{}, p[invoice], nil }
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

	handleSubscriptions(worker, Billing{Provider{}}.renew)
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
