package snippets_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/recipe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
)

func TestRecipeCompleteWithRows(t *testing.T) {
	request := func(ctx context.Context, p *recipe.Process, _ time.Time) error {
		_, err := BuildReport.Record(ctx, p.DB, "may", &occurrence.RecordOptions{ID: "may"})
		return err
	}
	render := func(_ context.Context, id string) (string, error) { return "/reports/" + id, nil }
	recipe.Recipe{
		Tables: reportsTable,
		Deploy: func(p *recipe.Process) error {
			handleReports(p.Service.Worker, p.DB, render)
			return nil
		},
		Steps: []recipe.Step{recipe.At(0, request)},
		Rows:  "SELECT url FROM reports",
		Want:  []string{"/reports/may"},
	}.Check(t)
}

// chargeTopUp calls a bank that carries out every repetition.
func chargeTopUp(p *recipe.Process, f *flow.Run, cents int) (bool, error) {
	return flow.Call(f, "charge", func(_ context.Context, key string) (bool, error) {
		p.Books.Add(fmt.Sprint("charged ", cents), key)
		return true, nil
	}, func(_ context.Context, key string) (bool, bool, error) {
		_, found := p.Books.Find(key)
		return true, found, nil
	})
}

func deployTopUps(p *recipe.Process) error {
	TopUp.Handle(p.Service.Worker, func(f *flow.Run, cents int) (bool, error) { return chargeTopUp(p, f, cents) })
	return nil
}

func topUpMessage(id string, cents int) recipe.Message {
	return handledOnce(id, func(ctx context.Context, tx *sqlite.Tx) error {
		return startTopUp(ctx, tx, TopUpRequest{ID: id, Account: "ann", Cents: cents})
	})
}

func TestRecipeWorkflowID(t *testing.T) {
	recipe.Recipe{
		Deploy: deployTopUps,
		Steps:  []recipe.Step{recipe.At(0, topUpMessage("1", 100)), recipe.At(6*time.Hour, topUpMessage("2", 250))},
		Want:   []string{"charged 100", "charged 250"},
	}.Check(t)
}

// The flow gets a new id after the restore, so its look-up asks for a key that the bank has never seen.
func TestRecipeMistakeUniqueKeyWithoutAnID(t *testing.T) {
	request := handledOnce("1", func(ctx context.Context, tx *sqlite.Tx) error {
		return startTopUp(ctx, tx, TopUpRequest{Account: "ann", Cents: 100})
	})
	r := recipe.Recipe{Deploy: deployTopUps, Steps: []recipe.Step{recipe.At(0, request)}, Want: []string{"charged 100"}}
	r.Expect(t, recipe.Restores, "extra: charged 100")
}

// The second request was dropped as a duplicate, but comes first after the restore. docs/guides/migrate.md says so.
func TestRecipeLimitAnotherRequestGetsTheUniqueKey(t *testing.T) {
	recipe.Recipe{
		Deploy: deployTopUps,
		Steps:  []recipe.Step{recipe.At(0, topUpMessage("1", 100), topUpMessage("2", 100))},
		Want:   []string{"charged 100"},
	}.Expect(t, recipe.Restores, "extra: charged 100")
}

// newCreditRecipe has top-ups that can be cancelled, so a restore pauses them. A paused top-up keeps its unique key.
func newCreditRecipe(start func(context.Context, occurrence.Recorder, TopUpRequest) error) recipe.Recipe {
	ask := func(id string, cents int) recipe.Message {
		return handledOnce(id, func(ctx context.Context, tx *sqlite.Tx) error {
			return start(ctx, tx, TopUpRequest{ID: id, Account: "ann", Cents: cents})
		})
	}
	deploy := func(p *recipe.Process) error {
		TopUp.Handle(p.Service.Worker, func(f *flow.Run, cents int) (bool, error) {
			if _, err := chargeTopUp(p, f, cents); err != nil {
				return false, err
			}
			return flow.Tx(f, p.DB, "credit", func(ctx context.Context, tx *sqlite.Tx) (bool, error) {
				_, err := tx.SQL.ExecContext(ctx, "INSERT INTO credits VALUES (?)", cents)
				return true, err
			})
		})
		return nil
	}
	return recipe.Recipe{
		Tables:         "CREATE TABLE credits (cents INTEGER)",
		Deploy:         deploy,
		CancelledKinds: []string{"top-up"},
		Steps:          []recipe.Step{recipe.At(0, ask("1", 500)), recipe.At(6*time.Hour, ask("2", 700))},
		Rows:           "SELECT 'credited ' || cents FROM credits",
		Want:           []string{"charged 500", "credited 500", "charged 700", "credited 700"},
	}
}

func TestRecipeEveryRequestRuns(t *testing.T) { newCreditRecipe(startEveryTopUp).Check(t) }

// The lost request is dropped as a duplicate, although the customer has paid for it.
func TestRecipeMistakePaidRequestMayBeDropped(t *testing.T) {
	newCreditRecipe(startTopUp).Expect(t, recipe.Restores, "missing: credited 700")
}

// A refusal is stored, so the request does not run when it comes again.
func TestRecipeMistakeTakenKeyIsRefused(t *testing.T) {
	refuse := func(ctx context.Context, tx occurrence.Recorder, request TopUpRequest) error {
		if err := startEveryTopUp(ctx, tx, request); err != nil {
			return once.Refuse(err)
		}
		return nil
	}
	newCreditRecipe(refuse).Expect(t, recipe.Restores, "missing: credited 700")
}
