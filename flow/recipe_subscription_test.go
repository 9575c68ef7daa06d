//go:build releases

package flow_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/recipe"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
)

// The renewals, counted from [recipe.Start].
const (
	february = 31 * recipe.Day
	march    = february + 28*recipe.Day
	april    = march + 31*recipe.Day
)

// An invoiceBank recognises idempotency keys. It declines the card for three hours after the renewal in March.
type invoiceBank struct{ *recipe.Process }

func (b invoiceBank) chargeCard(key string, s State) func(context.Context, string) (struct{}, error) {
	return func(context.Context, string) (struct{}, error) {
		if s.Renews.Month() == time.March && b.Now().Sub(s.Renews) < 3*time.Hour {
			return struct{}{}, ErrDeclined
		}
		b.Books.AddOnce("paid "+s.Renews.Month().String(), key)
		return struct{}{}, nil
	}
}

func (b invoiceBank) findPayment(invoice string) func(context.Context, string) (struct{}, bool, error) {
	return func(context.Context, string) (struct{}, bool, error) {
		_, byCard := b.Books.Find(invoice)
		_, byHand := b.Books.Find("transfer/" + invoice)
		return struct{}{}, byCard || byHand, nil
	}
}

// stepKeys is a wrong client of the bank: it sends and looks up the step's key instead of the invoice.
type stepKeys struct{ bank invoiceBank }

func (k stepKeys) chargeCard(_ string, s State) func(context.Context, string) (struct{}, error) {
	return func(ctx context.Context, key string) (struct{}, error) { return k.bank.chargeCard(key, s)(ctx, key) }
}

func (k stepKeys) findPayment(string) func(context.Context, string) (struct{}, bool, error) {
	return func(ctx context.Context, key string) (struct{}, bool, error) {
		return k.bank.findPayment(key)(ctx, key)
	}
}

// renewInAStep is a wrong renewal, which relies on the step's key alone.
func (k stepKeys) renewInAStep(f *flow.Run, s State) (State, error) {
	s.Months++
	_, err := flow.Step(f, "charge", k.chargeCard("", s))
	if errors.Is(err, ErrDeclined) {
		_, err = InvoicePaid(s.Months).AwaitOnly(f, "payment", 7*recipe.Day)
	}
	s.Renews = s.Renews.AddDate(0, 1, 0)
	return s, err
}

func signalMessage[T any](id string, signal flow.Signal[T], value T) recipe.Message {
	return func(ctx context.Context, p *recipe.Process, sentAt time.Time) error {
		message := once.Message{Handler: "subscription", ID: id, PublishedAt: sentAt}
		_, err := once.Do(ctx, p.DB, message, func(ctx context.Context, tx *sqlite.Tx) (bool, error) {
			return true, signal.Send(ctx, tx, Subscription.Ref("ann"), value)
		})
		if once.IsDeadLetter(err) {
			return nil
		}
		return err
	}
}

// Ann changes her plan just before February's renewal, pays March by hand, and leaves after April's renewal.
func newSubscriptionRecipe() recipe.Recipe {
	subscribe := func(ctx context.Context, p *recipe.Process, sentAt time.Time) error {
		first := State{Plan: "basic", Renews: sentAt.AddDate(0, 1, 0)}
		_, err := Subscription.Start(ctx, p.DB, first, &occurrence.RecordOptions{ID: "ann"})
		return err
	}
	payByHand := func(ctx context.Context, p *recipe.Process, sentAt time.Time) error {
		p.Books.AddOnce("paid March", "transfer/ann/2030-03-01")
		return signalMessage("transfer", InvoicePaid(2), struct{}{})(ctx, p, sentAt)
	}
	return recipe.Recipe{
		Deploy: func(p *recipe.Process) error {
			handleSubscriptions(p.Service.Worker, Billing{invoiceBank{p}}.renew)
			return nil
		},
		Old: func(p *recipe.Process) error {
			handleSubscriptions(p.Service.Worker, Billing{stepKeys{invoiceBank{p}}}.renew)
			return nil
		},
		Steps: []recipe.Step{
			recipe.At(0, subscribe),
			recipe.At(february-6*time.Hour, signalMessage("upgrade", PlanChanged, "premium")),
			recipe.At(february),
			recipe.At(march),
			recipe.At(march+6*time.Hour, payByHand),
			recipe.At(april),
			recipe.At(april+2*recipe.Day, signalMessage("end", Ended, struct{}{})),
			recipe.At(april + 40*recipe.Day),
		},
		Want: []string{"paid February", "paid March", "paid April"},
	}
}

func TestRecipeSubscription(t *testing.T) {
	tier.Slow(t)
	checkSample(t, newSubscriptionRecipe(), recipe.Retention, recipe.MongoRace)
}

// After a restore, February is charged in another round, and the card that was declined in March has funds.
func TestRecipeMistakeSubscriptionUsesTheStepsKey(t *testing.T) {
	tier.Thorough(t)
	r := newSubscriptionRecipe()
	r.Deploy = func(p *recipe.Process) error {
		handleSubscriptions(p.Service.Worker, stepKeys{invoiceBank{p}}.renewInAStep)
		return nil
	}
	r.Expect(t, recipe.Restores, "extra: paid February", "extra: paid March")
}

// The renewal is due before the lost notice is sent again. The runbook lists this case.
func TestRecipeLimitLostNoticeIsLate(t *testing.T) {
	tier.Thorough(t)
	r := newSubscriptionRecipe()
	notice := signalMessage("end", Ended, struct{}{})
	r.Steps = []recipe.Step{r.Steps[0], recipe.At(february-6*time.Hour, notice), recipe.At(february)}
	r.Want = nil
	r.Expect(t, recipe.Restores, "extra: paid February")
}
