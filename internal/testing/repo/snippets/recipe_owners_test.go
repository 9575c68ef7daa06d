package snippets_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/recipe"
	"github.com/countersign/countersign/relay"
)

func bookStockMessages(p *recipe.Process) {
	p.Publish = func(publication relay.Publication) {
		p.Books.AddOnce(fmt.Sprintf("%s %s", publication.Effect.Kind, publication.Effect.Payload.Bytes), publication.ID)
	}
}

// deployOrdersWithoutPay is the first of two deployments: it can read the event Paid, but doesn't know the command Pay.
func deployOrdersWithoutPay(p *recipe.Process) error {
	machine := orderMachine
	machine.Decide = func(o OrderState, command Command) (durable.Decision[Event], error) {
		if _, isNew := command.(Pay); isNew {
			command = "unknown"
		}
		return decide(o, command)
	}
	p.State = durable.NewHost(p.DB, machine, &durable.HostOptions{Create: true})
	bookStockMessages(p)
	return nil
}

func orderCommand(id string, c Command) recipe.Message {
	return func(ctx context.Context, p *recipe.Process, sentAt time.Time) error {
		return retryIfTold(deliverCommand(ctx, p.State.(*orderHost), newCommandMessage(id, sentAt, c)))
	}
}

func deployOrderHost(p *recipe.Process) error {
	p.State = newOrderHost(p.DB)
	bookStockMessages(p)
	return nil
}

func describeOrder(p *recipe.Process) ([]string, error) {
	order, position, err := p.State.(*orderHost).State(context.Background(), "order-42")
	return []string{fmt.Sprintf("%v paid: %t at %d", order.Items, order.IsPaid, position)}, err
}

func TestRecipeOwner(t *testing.T) {
	t.Run("host", recipe.Recipe{
		Deploy: deployOrderHost,
		Old:    deployOrdersWithoutPay,
		Steps: []recipe.Step{
			recipe.At(0, orderCommand("1", Add{"a", "book"}), orderCommand("2", Add{"b", "pen"})),
			recipe.At(3*time.Hour, orderCommand("3", Remove{"c", "book"})),
			recipe.At(6*time.Hour, orderCommand("4", Pay{Cents: 250})),
		},
		Read: describeOrder,
		Want: []string{
			`stock.reserve {"ChangeID":"a","Item":"book"}`,
			`stock.reserve {"ChangeID":"b","Item":"pen"}`,
			`stock.release {"ChangeID":"c","Item":"book"}`,
			"[pen] paid: true at 4",
		},
	}.Check)

	command := func(id string, c Command) recipe.Message {
		return func(ctx context.Context, p *recipe.Process, sentAt time.Time) error {
			return retryIfTold(deliverCommandOnce(ctx, p.DB, newCommandMessage(id, sentAt, c)))
		}
	}
	t.Run("host in once.Do", recipe.Recipe{
		Deploy: deployOrderHost,
		Steps: []recipe.Step{
			recipe.At(0, command("1", Add{"a", "book"})),
			recipe.At(3*time.Hour, command("2", Pay{Cents: 250}), command("3", Pay{Cents: 250})),
		},
		Read: describeOrder,
		Want: []string{`stock.reserve {"ChangeID":"a","Item":"book"}`, "[book] paid: true at 2"},
	}.Check)

	change := func(id string, commands ...Command) recipe.Message {
		return func(ctx context.Context, p *recipe.Process, sentAt time.Time) error {
			return retryUnlessSettled(changeOrderWithRows(ctx, p.DB, newCommandMessage(id, sentAt, commands...)))
		}
	}
	t.Run("rows and projection", recipe.Recipe{
		Tables: changesTable + ";" + salesTable,
		Deploy: func(p *recipe.Process) error {
			p.CatchUp = addSalesProjection(p.Service, p.DB).CatchUp
			return nil
		},
		Old: func(*recipe.Process) error { return nil }, // has no projection yet
		Steps: []recipe.Step{
			recipe.At(0, change("1", Add{Item: "book"}, Add{Item: "pen"}), change("2", Add{Item: "pen"})),
			recipe.At(3*time.Hour, change("3", Pay{Cents: 250}), change("4", Pay{Cents: 250})),
		},
		Rows: "SELECT 'change ' || position FROM changes UNION ALL SELECT 'sold for ' || cents FROM sales",
		Want: []string{"change 1", "change 2", "change 3", "sold for 250"},
	}.Check)
}

// An effect without an ID gets one with the owner's position, which an omission or a swap changes.
func TestRecipeMistakeEffectWithoutAnID(t *testing.T) {
	const (
		book = `stock.reserve {"ChangeID":"","Item":"book"}`
		pen  = `stock.reserve {"ChangeID":"","Item":"pen"}`
	)
	addBook := orderCommand("1", Add{Item: "book"})
	addPen := orderCommand("2", Add{Item: "pen"})
	r := recipe.Recipe{Deploy: deployOrderHost, Want: []string{book, pen}}
	t.Run("omission", func(t *testing.T) {
		r.Steps = []recipe.Step{recipe.At(0, addBook), recipe.At(3*time.Hour, addPen)}
		r.Expect(t, recipe.Restores, "extra: "+pen)
	})
	t.Run("swap", func(t *testing.T) {
		r.Steps = []recipe.Step{recipe.At(0, addBook, addPen)}
		r.Expect(t, recipe.Restores, "extra: "+book, "extra: "+pen)
	})
}

// The old stream grows between two imports. Each event is stored once, and no stock is reserved again.
func TestRecipeImport(t *testing.T) {
	importBeginning := func(ctx context.Context, p *recipe.Process, _ time.Time) error {
		return p.State.(*orderHost).Import(ctx, "order-42", []Event{Added{Item: "book"}})
	}
	importAll := func(ctx context.Context, p *recipe.Process, _ time.Time) error {
		return importPaidOrder(ctx, p.State.(*orderHost))
	}
	r := recipe.Recipe{
		Deploy: deployOrderHost,
		Steps:  []recipe.Step{recipe.At(0, importBeginning, importAll)},
		Read:   describeOrder,
		Want:   []string{"[book] paid: true at 2"},
	}
	r.Check(t)
}
