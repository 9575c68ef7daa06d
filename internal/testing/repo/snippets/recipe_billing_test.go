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

var billCustomer = flow.Define[string, bool]("bill-customer", flow.Options{})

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

// newRenewalRecipe has two customers with a daily renewal. Ann ends her plan between the first tick and the second.
func newRenewalRecipe() recipe.Recipe {
	const endOfAnnsPlan = 42 * time.Hour
	renew := occurrence.Define[string]("renew", occurrence.JobOptions{})
	planOf := func(customer string) *occurrence.ScheduleOptions {
		return &occurrence.ScheduleOptions{ID: customer, Missed: occurrence.MissedAll}
	}
	subscribe := func(customer string) recipe.Message {
		return handledOnce(customer, func(ctx context.Context, tx *sqlite.Tx) error {
			return renew.Schedule(ctx, tx, "0 10 * * *", customer, planOf(customer))
		})
	}
	unsubscribeAnn := handledOnce("end", func(ctx context.Context, tx *sqlite.Tx) error {
		return renew.Unschedule(ctx, tx, planOf("ann"))
	})
	deploy := func(p *recipe.Process) error {
		occurrence.HandleTx(renew, p.Service.Worker, p.DB,
			func(ctx context.Context, tx *sqlite.Tx, customer string, job occurrence.Claimed) error {
				renewal := customer + job.ScheduledAt().Format(" Jan 2")
				p.Books.AddOnce("charged "+renewal, job.GlobalID)
				_, err := tx.SQL.ExecContext(ctx, "INSERT INTO renewals VALUES (?)", renewal)
				return err
			})
		return nil
	}
	return recipe.Recipe{
		Tables:         "CREATE TABLE renewals (renewal TEXT)",
		Deploy:         deploy,
		CancelledKinds: []string{renew.Trigger()},
		EndedSchedules: map[string]time.Duration{"ann": endOfAnnsPlan},
		Steps: []recipe.Step{
			recipe.At(0, subscribe("ann"), subscribe("bob")),
			recipe.At(24 * time.Hour),
			recipe.At(endOfAnnsPlan, unsubscribeAnn),
			recipe.At(48 * time.Hour),
		},
		Rows: "SELECT 'renewed ' || renewal FROM renewals WHERE renewal LIKE 'bob%'",
		Want: []string{
			"charged ann Jan 2", "charged bob Jan 2", "charged bob Jan 3", "renewed bob Jan 2", "renewed bob Jan 3",
		},
	}
}

func TestRecipeEndedSchedule(t *testing.T) { newRenewalRecipe().Check(t) }

// A paused kind still gets its ticks, so the worker enqueues one before the lost message ends the schedule.
func TestRecipeMistakeTickOfAnEndedScheduleStays(t *testing.T) {
	r := newRenewalRecipe()
	r.EndedSchedules = nil
	r.Expect(t, recipe.Restores, "extra: charged ann Jan 3")
}
