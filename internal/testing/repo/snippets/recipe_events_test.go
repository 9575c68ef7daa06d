package snippets_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/recipe"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
)

func registerOrderEvents(p *recipe.Process) error {
	request := eventlog.RegisterEventTypes{EventStore: europe.EventStore}
	for _, id := range []string{"order-placed", "invoice-created", "order-cancelled"} {
		request.Types = append(request.Types, eventlog.EventType{ID: id, Schema: []byte("true")})
	}
	_, err := p.DB.RegisterEventTypes(context.Background(), request)
	return err
}

func TestRecipeReceipt(t *testing.T) {
	invoice := func(id string) recipe.Message {
		return func(ctx context.Context, p *recipe.Process, _ time.Time) error {
			return enqueueInvoice(ctx, p.DB, Order{ID: id, Item: "book"})
		}
	}
	deployAtPrice := func(price func(*recipe.Process) int) func(*recipe.Process) error {
		return func(p *recipe.Process) error {
			currentPrice := func(string) int { return price(p) }
			handleInvoices(p.Service, p.DB, currentPrice, func(_ context.Context, key string, invoice []byte) error {
				p.Books.AddOnce("mail "+string(invoice), key)
				return nil
			})
			return registerOrderEvents(p)
		}
	}
	const a, b = `{"Order":"a","Cents":100}`, `{"Order":"b","Cents":100}`
	r := recipe.Recipe{
		Scope:  europe.Scope(),
		Deploy: deployAtPrice(func(*recipe.Process) int { return 100 }),
		Old:    registerOrderEvents, // has no handler yet
		Steps:  []recipe.Step{recipe.At(0, invoice("a"), invoice("b")), recipe.At(6 * time.Hour)},
		Read: func(p *recipe.Process) (entries []string, _ error) {
			for e, err := range eventlog.NewClient(p.DB, eventlog.Log(europe)).Events(context.Background(), 0, eventlog.Filter{}) {
				if err != nil {
					return nil, err
				}
				entries = append(entries, "event "+string(e.Content))
			}
			return entries, nil
		},
		Want: []string{"event " + a, "mail " + a, "event " + b, "mail " + b},
	}
	r.Check(t)

	// The runbook lists this limit: a lost receipt is proposed again, at a price that differs from the mail's.
	r.Deploy = deployAtPrice(func(p *recipe.Process) int { return 100 + int(p.Now().Sub(recipe.Start)/(6*time.Hour)) })
	r.Steps[0] = recipe.At(0, invoice("a"))
	r.Want = r.Want[:2]
	r.Expect(t, recipe.Restores, "missing: event "+a, `extra: event {"Order":"a","Cents":101}`)
}

func eventMessage(eventType, order string) recipe.Message {
	return func(ctx context.Context, p *recipe.Process, sentAt time.Time) error {
		message := once.Message{Handler: eventType, ID: order, PublishedAt: sentAt}
		_, err := once.Do(ctx, p.DB, message, func(ctx context.Context, tx *sqlite.Tx) (bool, error) {
			event := eventlog.Event{Type: eventType, Source: order, Content: []byte("{}")}
			_, err := eventlog.NewClient(p.DB, eventlog.Log(europe)).In(tx).Append(ctx, event)
			return true, err
		})
		return retryUnlessSettled(err)
	}
}

func deployObserver(handle func(context.Context, *sqlite.Tx, eventlog.Delivery) error, only eventlog.Filter) func(*recipe.Process) error {
	return func(p *recipe.Process) error {
		o := eventlog.ObserverOptions{Name: "open-orders", Sequence: eventlog.Log(europe), Filter: only}
		observer, err := eventlog.NewTxObserver(p.DB, handle, o)
		if err != nil {
			return err
		}
		p.CatchUp = observer.CatchUp
		return registerOrderEvents(p)
	}
}

// trackCancellations is the next version of [trackOrder].
func trackCancellations(ctx context.Context, tx *sqlite.Tx, d eventlog.Delivery) error {
	if d.Type != "order-cancelled" {
		return trackOrder(ctx, tx, d)
	}
	_, err := tx.SQL.ExecContext(ctx, "DELETE FROM open_orders WHERE id = ?", d.Source)
	return err
}

func newObserverRecipe() recipe.Recipe {
	return recipe.Recipe{
		Tables: "CREATE TABLE open_orders (id TEXT)",
		Deploy: deployObserver(trackCancellations, eventlog.Filter{}),
		Old:    deployObserver(trackOrder, eventlog.Filter{}),
		Steps: []recipe.Step{
			recipe.At(0, eventMessage("order-placed", "a"), eventMessage("order-placed", "b")),
			recipe.At(3*time.Hour, eventMessage("order-cancelled", "a"), eventMessage("invoice-created", "b")),
		},
		Rows: "SELECT id || ' is open' FROM open_orders",
		Want: []string{"b is open"},
	}
}

func TestRecipeObserver(t *testing.T) {
	r := newObserverRecipe()
	t.Run("deploying.md", r.Check)

	t.Run("events.md", recipe.Recipe{
		Tables: balancesTable,
		Deploy: func(p *recipe.Process) error {
			observer, err := addBalancesObserver(p.Service, p.DB)
			if err != nil {
				return err
			}
			p.CatchUp = observer.CatchUp
			return registerOrderEvents(p)
		},
		Steps: r.Steps,
		Rows:  "SELECT source || ' has ' || amount FROM balances",
		Want:  []string{"a has 2", "b has 2"},
	}.Check)
}

func TestRecipeMistakeObserverIgnoresUnknownTypes(t *testing.T) {
	r := newObserverRecipe()
	r.Old = deployObserver(func(ctx context.Context, tx *sqlite.Tx, d eventlog.Delivery) error {
		if d.Type != "order-placed" {
			return nil
		}
		return trackOrder(ctx, tx, d)
	}, eventlog.Filter{})
	r.Expect(t, recipe.Rollout, "extra: a is open")
}

// docs/run/deploying.md says so.
func TestRecipeLimitOldFilterSkipsANewType(t *testing.T) {
	r := newObserverRecipe()
	r.Old = deployObserver(trackOrder, eventlog.Filter{EventTypes: []string{"order-placed"}})
	r.Expect(t, recipe.Rollout, "extra: a is open")
}
