package snippets_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/recipe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/sqlite"
)

// These recipes save an order together with a job or an outbox message.

// newOrderRecipe saves two orders. A caller repeats save until it succeeds, or the primary key refuses the order.
func newOrderRecipe(save func(ctx context.Context, db *recipe.Store, id string) error) recipe.Recipe {
	place := func(id string) recipe.Message {
		return func(ctx context.Context, p *recipe.Process, _ time.Time) error {
			err := save(ctx, p.DB, id)
			if err != nil && strings.Contains(strings.ToLower(err.Error()), "unique constraint") {
				return nil
			}
			return err
		}
	}
	return recipe.Recipe{
		Tables: "CREATE TABLE orders (id TEXT PRIMARY KEY, item TEXT); CREATE TABLE invoices (id TEXT)",
		Steps:  []recipe.Step{recipe.At(0, place("a")), recipe.At(3*time.Hour, place("b"))},
		Old:    func(*recipe.Process) error { return nil }, // has no handler and no relay yet
		Rows:   "SELECT 'saved ' || id FROM orders UNION ALL SELECT 'handled ' || id FROM invoices",
		Want:   []string{"saved a", "saved b", "handled a", "handled b"},
	}
}

// A keyedMailer sends one invoice for each idempotency key.
type keyedMailer struct{ books *recipe.Books }

func (m keyedMailer) Send(_ context.Context, key string, mail any) error {
	m.books.AddOnce("handled "+mail.(Invoice).Order, key)
	return nil
}

func deployMailer(p *recipe.Process) error {
	mailInvoices(p.Service, keyedMailer{p.Books})
	return nil
}

func deployRelay(p *recipe.Process) error {
	p.Publish = func(publication relay.Publication) {
		p.Books.AddOnce("handled "+publication.Key(), publication.ID)
	}
	return nil
}

func newJobRecipe() recipe.Recipe {
	return newOrderRecipe(func(ctx context.Context, db *recipe.Store, id string) error {
		return saveAndInvoice(ctx, db, Order{ID: id})
	})
}

func TestRecipeJob(t *testing.T) {
	r := newJobRecipe()
	r.Deploy = deployMailer
	t.Run("Handle", r.Check)

	r.Deploy = func(p *recipe.Process) error {
		storeInvoices(p.Service, p.DB)
		return nil
	}
	t.Run("HandleTx", r.Check)
}

func TestRecipeOutbox(t *testing.T) {
	r := newOrderRecipe(func(ctx context.Context, db *recipe.Store, id string) error {
		return saveAndAnnounce(ctx, db, Purchase{ID: id, Item: "book"})
	})
	r.Deploy = deployRelay
	r.Check(t)
}

func TestRecipeMistakeJobSendsNoKey(t *testing.T) {
	r := newJobRecipe()
	r.Deploy = func(p *recipe.Process) error {
		SendInvoice.Handle(p.Service.Worker, func(_ context.Context, i Invoice, _ occurrence.Claimed) error {
			p.Books.Add("handled " + i.Order)
			return nil
		})
		return nil
	}
	r.Expect(t, recipe.Retention, "extra: handled a", "extra: handled b")
}

// Work without an ID gets a new idempotency key when its lost request is repeated.
func TestRecipeMistakeWorkWithoutAnID(t *testing.T) {
	for name, enqueue := range map[string]func(ctx context.Context, tx *sqlite.Tx, id string) error{
		"job": func(ctx context.Context, tx *sqlite.Tx, id string) error {
			_, err := SendInvoice.Record(ctx, tx, Invoice{Order: id}, nil)
			return err
		},
		"RecordAll": func(ctx context.Context, tx *sqlite.Tx, id string) error {
			_, err := SendInvoice.RecordAll(ctx, tx, []Invoice{{Order: id}}, nil)
			return err
		},
		"outbox": func(ctx context.Context, tx *sqlite.Tx, id string) error {
			return relay.Send(ctx, tx, relay.Message{Kind: "orders.placed", Key: id})
		},
	} {
		r := newOrderRecipe(func(ctx context.Context, db *recipe.Store, id string) error {
			return db.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error {
				if _, err := tx.SQL.ExecContext(ctx, "INSERT INTO orders (id) VALUES (?)", id); err != nil {
					return err
				}
				return enqueue(ctx, tx, id)
			})
		})
		r.Deploy = func(p *recipe.Process) error { return errors.Join(deployMailer(p), deployRelay(p)) }
		t.Run(name, func(t *testing.T) { r.Expect(t, recipe.Restores, "extra: handled a", "extra: handled b") })
	}
}
