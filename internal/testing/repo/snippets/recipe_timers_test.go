package snippets_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/recipe"
	"github.com/countersign/countersign/relay"
)

const timeToPay = 6 * time.Hour

// expiringOrder has the timer of docs/core/owners.md. Its state is its last event.
var expiringOrder = durable.Machine[string, string, string]{
	IDPrefix: "order-",
	Version:  1,
	Apply:    func(_, event string) string { return event },
	Decide: func(state, command string) (durable.Decision[string], error) {
		decide := func(event string, effects ...durable.EffectRequest) (durable.Decision[string], error) {
			return durable.Decision[string]{Events: []string{event}, Effects: effects}, nil
		}
		effect := func(kind string) durable.EffectRequest {
			return durable.EffectRequest{ID: kind, Kind: kind, Payload: ""}
		}
		switch state + " " + command {
		case " place":
			timer := effect("expire")
			timer.NotBefore = recipe.Start.Add(timeToPay)
			return decide("open", timer)
		case "open pay":
			return decide("paid", effect("ship"))
		case "open expire":
			return decide("expired", effect("release"))
		case "expired pay":
			return decide("refunded", effect("refund"))
		}
		return decide(state)
	},
}

func tellExpiringOrder(command string) recipe.Message {
	return func(ctx context.Context, p *recipe.Process, sentAt time.Time) error {
		orders := durable.NewHost(p.DB, expiringOrder, &durable.HostOptions{Create: true})
		inbox := durable.Inbox{ID: command, PublishedAt: sentAt}
		_, err := orders.Handle(ctx, durable.Grant{Owner: "order-1"}, inbox, command)
		if errors.Is(err, countersign.ErrRefused) { // its record was pruned
			return nil
		}
		return err
	}
}

// newTimerRecipe places an order, and then has these steps.
func newTimerRecipe(steps ...recipe.Step) recipe.Recipe {
	return recipe.Recipe{
		Deploy: func(p *recipe.Process) error {
			p.Receive = func(ctx context.Context, publication relay.Publication) error {
				if kind := publication.Effect.Kind; kind != "expire" {
					p.Books.AddOnce(kind, publication.ID)
					return nil
				}
				return tellExpiringOrder("expire")(ctx, p, p.Now())
			}
			return nil
		},
		Steps: append([]recipe.Step{recipe.At(0, tellExpiringOrder("place"))}, steps...),
	}
}

func newPaidInTimeRecipe() recipe.Recipe {
	r := newTimerRecipe(recipe.At(timeToPay/2, tellExpiringOrder("pay")), recipe.At(2*timeToPay))
	r.Want = []string{"ship"}
	return r
}

func TestRecipeOwnersTimer(t *testing.T) { newPaidInTimeRecipe().Check(t) }

// The relay is faster than the lost payment, so an order that was shipped expires.
func TestRecipeMistakeRestoreWithThePublisher(t *testing.T) {
	r := newPaidInTimeRecipe()
	r.KeepsPublisher = true
	r.Expect(t, recipe.Restores, "extra: release", "extra: refund")
}

// The timer had fired before the payment, but comes after it this time. docs/run/restore.md says so.
func TestRecipeLimitLatePaymentOvertakesTheTimer(t *testing.T) {
	r := newTimerRecipe(recipe.At(timeToPay+time.Hour), recipe.At(2*timeToPay, tellExpiringOrder("pay")))
	r.Want = []string{"release", "refund"}
	r.Expect(t, recipe.Restores, "extra: ship")
}
