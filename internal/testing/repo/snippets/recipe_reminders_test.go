package snippets_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/recipe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
)

// newReminderRecipe has two orders, and one of them is paid shortly before the reminders are due.
func newReminderRecipe() recipe.Recipe {
	placeBoth := handledOnce("orders", func(ctx context.Context, tx *sqlite.Tx) error {
		if err := enqueueReminder(ctx, tx, Order{ID: "paid"}); err != nil {
			return err
		}
		return enqueueReminder(ctx, tx, Order{ID: "unpaid"})
	})
	payOne := handledOnce("payment", func(ctx context.Context, tx *sqlite.Tx) error {
		return cancelReminder(ctx, tx, Order{ID: "paid"})
	})
	return recipe.Recipe{
		Deploy: func(p *recipe.Process) error {
			Remind.Handle(p.Service.Worker, func(_ context.Context, order Order, job occurrence.Claimed) error {
				p.Books.AddOnce("reminder of "+order.ID, job.GlobalID)
				return nil
			})
			return nil
		},
		CancelledKinds: []string{Remind.Trigger()},
		Steps:          []recipe.Step{recipe.At(0, placeBoth), recipe.At(66*time.Hour, payOne), recipe.At(75 * time.Hour)},
		Want:           []string{"reminder of unpaid"},
	}
}

func TestRecipeCancelledJob(t *testing.T) { newReminderRecipe().Check(t) }

// Without the runbook's pause, the workers are faster than the lost payment.
func TestRecipeMistakeRestoreWithoutAPause(t *testing.T) {
	r := newReminderRecipe()
	r.CancelledKinds = nil
	r.Expect(t, recipe.Restores, "extra: reminder of paid")
}

// The pause also reaches a tenant whose first job came after the backup.
func TestRecipePauseReachesANewTenant(t *testing.T) {
	known := countersign.Namespace{EventStore: "shop", Name: "globex"}.Scope()
	newcomer := countersign.Namespace{EventStore: "shop", Name: "acme"}.Scope()
	enqueue := func(tenant countersign.Scope, id string, due time.Duration) recipe.Message {
		return handledOnce(id, func(ctx context.Context, tx *sqlite.Tx) error {
			options := &occurrence.RecordOptions{ID: id, Scope: tenant, At: recipe.Start.Add(due)}
			_, err := Remind.Record(ctx, tx, Order{ID: id}, options)
			return err
		})
	}
	cancel := handledOnce("payment", func(ctx context.Context, tx *sqlite.Tx) error {
		err := Remind.Ref("paid").In(newcomer).Cancel(ctx, tx, "the order was paid")
		if _, isTooLate := errors.AsType[*occurrence.FinishedError](err); isTooLate {
			return nil
		}
		return err
	})
	const day = 2 * recipe.Day // a backup that loses this day has all that came before
	r := newReminderRecipe()
	r.Scope = countersign.Scope{EventStore: "shop"}
	r.Steps = []recipe.Step{
		recipe.At(0, enqueue(known, "unpaid", 0)),
		recipe.At(day, enqueue(newcomer, "paid", day+6*time.Hour)),
		recipe.At(day+3*time.Hour, cancel),
		recipe.At(day + 9*time.Hour),
	}
	r.Expect(t, recipe.Restores)
}
