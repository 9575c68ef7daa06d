package snippets_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/recipe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
)

var billCustomer = flow.Define[string, bool]("bill-customer", flow.Options{Strict: true})

// deployBilling has a child for each customer, and a bank that carries out every repetition.
func deployBilling(handleTicks func(*app.Service, once.Database[*sqlite.Tx])) func(*recipe.Process) error {
	return func(p *recipe.Process) error {
		billCustomer.Handle(p.Service.Worker, func(f *flow.Run, entry string) (bool, error) {
			return flow.Call(f, "charge", func(_ context.Context, key string) (bool, error) {
				p.Books.Add(entry, key)
				return true, nil
			}, func(_ context.Context, key string) (bool, bool, error) {
				_, found := p.Books.Find(key)
				return true, found, nil
			})
		})
		billing.Handle(p.Service.Worker, func(f *flow.Run, tick time.Time) (bool, error) {
			for _, customer := range []string{"ann", "bob"} {
				if _, err := billCustomer.StartChild(f, customer, customer+tick.Format(" Jan")); err != nil {
					return false, err
				}
			}
			return true, nil
		})
		handleTicks(p.Service, p.DB)
		everyTick := &occurrence.ScheduleOptions{Missed: occurrence.MissedAll}
		return monthly.Schedule(context.Background(), p.DB, "@monthly", struct{}{}, everyTick)
	}
}

func startBillingWithoutAnID(service *app.Service, db once.Database[*sqlite.Tx]) {
	occurrence.HandleTx(monthly, service.Worker, db, func(ctx context.Context, tx *sqlite.Tx, _ struct{}, job occurrence.Claimed) error {
		_, err := billing.Start(ctx, tx, job.ScheduledAt(), nil)
		return err
	})
}

func newBillingRecipe() recipe.Recipe {
	return recipe.Recipe{
		Deploy: deployBilling(startBillingAtEachTick),
		Old:    deployBilling(startBillingWithoutAnID),
		Steps:  []recipe.Step{recipe.At(31 * recipe.Day), recipe.At(59 * recipe.Day)},
		Want:   []string{"ann Feb", "bob Feb", "ann Mar", "bob Mar"},
	}
}

func TestRecipeBilling(t *testing.T) { newBillingRecipe().Check(t) }

func TestRecipeMistakeBillingWithoutAnID(t *testing.T) {
	r := newBillingRecipe()
	r.Deploy = r.Old
	r.Expect(t, recipe.Restores, "extra: ann Feb", "extra: bob Feb", "extra: ann Mar", "extra: bob Mar")
}
