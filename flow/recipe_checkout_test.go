//go:build releases

package flow_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/recipe"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
)

// checkoutPartners are the bank and the carrier of a checkout. The bank carries out every repetition, and declines the
// card "empty" in the first three hours.
type checkoutPartners struct {
	*recipe.Process
	searchesByKey bool // and not by order
}

func (c checkoutPartners) charge(order, card string) func(context.Context, string) (Payment, error) {
	return func(_ context.Context, key string) (Payment, error) {
		if card == "empty" && c.Now().Sub(recipe.Start) < 3*time.Hour {
			return Payment{}, ErrDeclined
		}
		c.Books.Add("charged "+order, key, "charge/"+order)
		return Payment{Order: order}, nil
	}
}

func (c checkoutPartners) refund(_ context.Context, key string, payment Payment) error {
	c.Books.Add("refunded "+payment.Order, key, "refund/"+payment.Order)
	return nil
}

func (c checkoutPartners) isBooked(key, reference string) bool {
	if c.searchesByKey {
		reference = key
	}
	_, found := c.Books.Find(reference)
	return found
}

func (c checkoutPartners) findCharge(order string) func(context.Context, string) (Payment, bool, error) {
	return func(_ context.Context, key string) (Payment, bool, error) {
		return Payment{Order: order}, c.isBooked(key, "charge/"+order), nil
	}
}

func (c checkoutPartners) findRefund(order string) func(context.Context, string) (bool, error) {
	return func(_ context.Context, key string) (bool, error) { return c.isBooked(key, "refund/"+order), nil }
}

func (c checkoutPartners) ship(item string, payment Payment) func(context.Context, string) (Label, error) {
	return func(_ context.Context, key string) (Label, error) {
		c.Books.AddOnce("shipped "+payment.Order, key)
		return Label{Text: item}, nil
	}
}

func deployCheckout(partners checkoutPartners) func(*recipe.Process) error {
	return func(p *recipe.Process) error {
		partners.Process = p
		handleCheckouts(p.Service.Worker, p.DB, partners, partners)
		Refund.Handle(p.Service.Worker, func(_ context.Context, s Settlement, job occurrence.Claimed) error {
			p.Books.AddOnce("returned "+s.Reference, job.GlobalID)
			return nil
		})
		return nil
	}
}

func orderMessage(id, card string) recipe.Message {
	return func(ctx context.Context, p *recipe.Process, _ time.Time) error {
		return startCheckout(ctx, p.DB, Order{ID: id, Item: "book", Card: card, Backup: "visa"})
	}
}

func settlementMessage(order, id string) recipe.Message {
	return func(ctx context.Context, p *recipe.Process, sentAt time.Time) error {
		_, err := receiveSettlement(ctx, p.DB, Event{id, sentAt}, Order{ID: order}, Settlement{Reference: id})
		if once.IsDeadLetter(err) {
			return nil
		}
		return err
	}
}

// newCheckoutRecipe has one order, which the backup card pays.
func newCheckoutRecipe() recipe.Recipe {
	return recipe.Recipe{
		Tables: "CREATE TABLE stock (item TEXT, quantity INTEGER); INSERT INTO stock VALUES ('book', 10)",
		Deploy: deployCheckout(checkoutPartners{}),
		Old:    deployCheckout(checkoutPartners{searchesByKey: true}),
		Steps: []recipe.Step{
			recipe.At(0, orderMessage("a", "empty")),
			recipe.At(3*time.Hour, settlementMessage("a", "settlement-1")),
		},
		Want: []string{"charged a", "shipped a"},
	}
}

// The first order is settled twice, and the second one too late.
func TestRecipeCheckout(t *testing.T) {
	tier.Slow(t)
	r := newCheckoutRecipe()
	r.Steps = append(r.Steps,
		recipe.At(2*recipe.Day, settlementMessage("a", "settlement-2"), orderMessage("b", "visa")),
		recipe.At(10*recipe.Day, settlementMessage("b", "settlement-3")),
	)
	r.Rows = "SELECT quantity || ' in stock' FROM stock"
	r.Want = append(r.Want, "returned settlement-2", "charged b", "refunded b", "returned settlement-3", "9 in stock")
	checkSample(t, r, recipe.Restores, recipe.Retention, recipe.PostgresRace)
}

// After the restore, the first card has funds, and its look-up does not see that the backup card has paid.
func TestRecipeMistakeCheckoutLooksUpByKey(t *testing.T) {
	tier.Thorough(t)
	r := newCheckoutRecipe()
	r.Deploy = r.Old
	r.Expect(t, recipe.Restores, "extra: charged a")
}

// With the time of its delivery, as with PublishedNow, a settlement that is repeated after retention is a second one.
func TestRecipeMistakeWebhookWithoutItsTime(t *testing.T) {
	tier.Slow(t)
	r := newCheckoutRecipe()
	r.Steps[1] = recipe.At(3*time.Hour, func(ctx context.Context, p *recipe.Process, _ time.Time) error {
		return settlementMessage("a", "settlement-1")(ctx, p, p.Now())
	})
	r.Expect(t, recipe.Retention, "extra: returned settlement-1")
}

// The deadline passes before the lost settlement is sent again. The runbook lists this case.
func TestRecipeLimitLostSettlementIsLate(t *testing.T) {
	tier.Thorough(t)
	r := newCheckoutRecipe()
	r.Steps[1].At = 7*recipe.Day - 3*time.Hour
	r.Steps = append(r.Steps, recipe.At(7*recipe.Day+3*time.Hour))
	r.Expect(t, recipe.Restores, "extra: refunded a", "extra: returned settlement-1")
}
