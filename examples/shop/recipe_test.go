//go:build releases

// The Makefile always sets this tag. A copy of the example lacks it, and so compiles without the internal harness.

package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/internal/testing/harness/recipe"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/sqlite"
)

// deployShop starts the shop with a payment provider and a broker that recognise idempotency keys.
func deployShop(p *recipe.Process) error {
	charge := func(_ context.Context, key string, o Order) (bool, error) {
		p.Books.AddOnce(fmt.Sprintf("%s pays %d", o.Customer, o.Cents), key)
		return true, nil
	}
	s, err := newShop(context.Background(), p.Native.(*sqlite.Store), charge, logUnsubscribe, app.Options{})
	if err != nil {
		return err
	}
	chargeJob.Handle(p.Service.Worker, s.handleCharge)
	p.Publish = func(message relay.Publication) { p.Books.AddOnce(message.Effect.Kind, message.ID) }
	p.State = s
	return nil
}

func TestRecipeShop(t *testing.T) {
	order := func(customer string, quantity int) recipe.Message {
		return func(ctx context.Context, p *recipe.Process, _ time.Time) error {
			request := orderBooks(ctx, "", "same-key", quantity)
			request.Header.Set("X-Forwarded-User", customer)
			if status, body := p.State.(*shop).answer(request); status != http.StatusCreated {
				return errors.New(body)
			}
			return nil
		}
	}
	recipe.Recipe{
		Deploy: deployShop,
		Steps:  []recipe.Step{recipe.At(0, order("ann", 1), order("bob", 2))},
		Rows:   "SELECT quantity || ' in stock' FROM stock",
		Want: []string{
			"ann pays 1999", "orders.placed", "orders.paid",
			"bob pays 3998", "orders.placed", "orders.paid",
			"997 in stock",
		},
	}.Expect(t, recipe.Restores)
}
