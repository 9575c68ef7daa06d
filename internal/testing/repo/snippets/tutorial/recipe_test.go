package tutorial

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/testing/harness/recipe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
)

func newRequest(ctx context.Context, name, path string) *http.Request {
	request := httptest.NewRequestWithContext(ctx, http.MethodPost, path, nil)
	request.SetBasicAuth(name, "")
	request.Header.Set("Idempotency-Key", name)
	return request
}

// post sends a request to the routes of the page's main.go.
func post(ctx context.Context, p *recipe.Process, name, path string) error {
	api := http.NewServeMux()
	customers := idempotency.Options{Caller: customer, DataSubject: customer, On4xx: idempotency.RollBackRows}
	api.Handle("POST /orders", idempotency.Handler(p.DB, placeOrder, customers))
	bank := idempotency.Options{Caller: idempotency.OneCaller, On4xx: idempotency.RollBackRows}
	api.Handle("POST /payments/{order}", idempotency.Handler(p.DB, receivePayment, bank))

	response := httptest.NewRecorder()
	api.ServeHTTP(response, newRequest(ctx, name, path))
	switch {
	case response.Header().Get("Retry-After") != "":
		return errors.New(response.Body.String())
	case response.Code != http.StatusOK:
		p.Books.AddOnce("refused "+name, path)
	}
	return nil
}

func orders(name string) recipe.Message {
	return func(ctx context.Context, p *recipe.Process, _ time.Time) error { return post(ctx, p, name, "/orders") }
}

// pays needs no stored order, so a payment can come first.
func pays(name string) recipe.Message {
	return func(ctx context.Context, p *recipe.Process, _ time.Time) error {
		return post(ctx, p, name, "/payments/"+orderID(newRequest(ctx, name, "/orders"))+"?reference=of-"+name)
	}
}

// paysFirst lets the bank's webhook overtake the order.
func paysFirst(name string) recipe.Message {
	return func(ctx context.Context, p *recipe.Process, sentAt time.Time) error {
		asksForRetry := pays(name)(ctx, p, sentAt) != nil
		if err := orders(name)(ctx, p, sentAt); err != nil || !asksForRetry {
			return err
		}
		return pays(name)(ctx, p, sentAt)
	}
}

// newShop has a mail provider, a bank and a broker that recognise idempotency keys.
func newShop(t *testing.T) recipe.Recipe {
	output := log.Writer()
	log.SetOutput(io.Discard)
	t.Cleanup(func() { log.SetOutput(output) })

	deployMail := func(p *recipe.Process) error {
		Confirm.Handle(p.Service.Worker, func(ctx context.Context, order Order, job occurrence.Claimed) error {
			p.Books.AddOnce("mail to "+order.Customer, job.GlobalID)
			return sendConfirmation(ctx, order, job)
		})
		return nil
	}
	return recipe.Recipe{
		Tables:         schema,
		PostgresTables: strings.ReplaceAll(schema, "OR IGNORE ", ""),
		Old:            deployMail,
		Deploy: func(p *recipe.Process) error {
			Checkout.Handle(p.Service.Worker, checkout(p.DB))
			Refund.Handle(p.Service.Worker, func(ctx context.Context, reference string, job occurrence.Claimed) error {
				p.Books.AddOnce("refund "+reference, job.GlobalID)
				return refund(ctx, reference, job)
			})
			p.Publish = func(publication relay.Publication) {
				var order Order
				assert.NoError(t, json.Unmarshal(publication.Effect.Payload.Bytes, &order))
				p.Books.AddOnce("shipped to "+order.Customer, publication.ID)
			}
			return deployMail(p)
		},
	}
}

// Ann pays in time, and Bob too late. Cleo's payment arrives before her order.
func TestRecipeTutorial(t *testing.T) {
	r := newShop(t)
	r.KeysExpire = true
	r.Steps = []recipe.Step{
		recipe.At(0, orders("ann"), orders("bob")),
		recipe.At(3*time.Hour, pays("ann"), paysFirst("cleo")),
		recipe.At(2*recipe.Day, pays("bob")),
	}
	r.Rows = "SELECT 'order of ' || customer FROM orders UNION ALL SELECT quantity || ' in stock' FROM stock"
	r.Want = []string{
		"order of ann", "mail to ann", "shipped to ann",
		"order of bob", "mail to bob", "refund of-bob",
		"order of cleo", "mail to cleo", "shipped to cleo",
		"98 in stock",
	}
	r.Check(t)
}

// docs/guides/http.md says so. The shop refuses the request, because the jobs of its order have already run.
func TestRecipeLimitRequestAfterRetentionIsNew(t *testing.T) {
	r := newShop(t)
	r.Steps = []recipe.Step{recipe.At(0, orders("ann"))}
	r.Want = []string{"mail to ann"}
	r.Expect(t, recipe.Retention, "extra: refused ann")
}

// ordersByNumber is a wrong placeOrder, which counts its ids up.
func ordersByNumber(name string) recipe.Message {
	const insert = "INSERT INTO orders SELECT coalesce(max(id + 1), 1), ? FROM orders RETURNING id"
	return func(ctx context.Context, p *recipe.Process, sentAt time.Time) error {
		message := once.Message{Handler: "order", ID: name, PublishedAt: sentAt}
		_, err := once.Do(ctx, p.DB, message, func(ctx context.Context, tx *recipe.Tx) (bool, error) {
			order := Order{Customer: name}
			if err := tx.SQL.QueryRowContext(ctx, insert, name).Scan(&order.ID); err != nil {
				return false, err
			}
			if _, err := Confirm.Record(ctx, tx, order, &occurrence.RecordOptions{ID: order.ID}); err != nil {
				return false, err
			}
			_, err := Checkout.Start(ctx, tx, order, &occurrence.RecordOptions{ID: order.ID})
			return true, err
		})
		return err
	}
}

// Bob's lost request overtakes Ann's, so her order gets another number, and its shipment another idempotency key.
func TestRecipeMistakeOrdersAreNumbered(t *testing.T) {
	annPays := func(ctx context.Context, p *recipe.Process, _ time.Time) error {
		var id string
		if err := p.SQL.QueryRowContext(ctx, "SELECT id FROM orders WHERE customer = 'ann'").Scan(&id); err != nil {
			return err
		}
		return post(ctx, p, "ann", "/payments/"+id+"?reference=of-ann")
	}
	r := newShop(t)
	r.Steps = []recipe.Step{
		recipe.At(0, ordersByNumber("ann"), ordersByNumber("bob")),
		recipe.At(3*time.Hour, annPays),
	}
	r.Want = []string{"mail to ann", "mail to bob", "shipped to ann"}
	r.Expect(t, recipe.Restores, "extra: shipped to ann")
}

// Ann's order is lost for good, so Bob's gets its number and its keys, unless the runbook's step about ids is followed.
func TestRecipeLimitRestoreReusesOrderNumbers(t *testing.T) {
	neverAgain := func(ctx context.Context, p *recipe.Process, sentAt time.Time) error {
		if p.Now().After(sentAt) {
			return nil
		}
		return ordersByNumber("ann")(ctx, p, sentAt)
	}
	r := newShop(t)
	r.Steps = []recipe.Step{recipe.At(0, neverAgain), recipe.At(2*recipe.Day, ordersByNumber("bob"))}
	r.Want = []string{"mail to ann", "mail to bob"}
	r.Expect(t, recipe.Restores, "missing: mail to bob")

	skipNumbers := func(ctx context.Context, p *recipe.Process, _ time.Time) error {
		_, err := p.SQL.ExecContext(ctx, "INSERT OR IGNORE INTO orders (id) VALUES (1000)")
		return err
	}
	r.Steps = []recipe.Step{r.Steps[0], recipe.At(recipe.Day, skipNumbers), r.Steps[1]}
	r.Expect(t, recipe.Restores)
}
