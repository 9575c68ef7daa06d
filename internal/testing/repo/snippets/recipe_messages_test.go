package snippets_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/recipe"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// retryIfTold turns what a snippet has told the broker into the result of a [recipe.Message].
func retryIfTold(told string) error {
	if told == "retry" {
		return errors.New("the consumer asks for another delivery")
	}
	return nil
}

// retryUnlessSettled turns an error of once.Do into the result of a [recipe.Message].
func retryUnlessSettled(err error) error {
	if once.AckSafe(err) || once.IsDeadLetter(err) {
		return nil
	}
	return err
}

// handledOnce returns a message whose handler runs in once.Do.
func handledOnce(id string, handle func(context.Context, *sqlite.Tx) error) recipe.Message {
	return func(ctx context.Context, p *recipe.Process, sentAt time.Time) error {
		message := once.Message{Handler: "handler", ID: id, PublishedAt: sentAt}
		_, err := once.Do(ctx, p.DB, message, func(ctx context.Context, tx *sqlite.Tx) (bool, error) {
			return true, handle(ctx, tx)
		})
		return retryUnlessSettled(err)
	}
}

// reserveBook calls the snippet of messages.md for the database of the process.
func reserveBook(id string) recipe.Message {
	return func(ctx context.Context, p *recipe.Process, sentAt time.Time) (err error) {
		message := once.Message{Handler: "reserve-stock", ID: id, Body: []byte(`{"Item":"book"}`), PublishedAt: sentAt}
		switch db := p.Native.(type) {
		case *sqlite.Store:
			return retryIfTold(consume(ctx, &Shop{db}, &brokerMessage{ID: id, Body: message.Body}, sentAt))
		case *postgres.Store:
			_, err = reserveOnPostgres(ctx, db, message, Order{Item: "book"})
		case *mongo.Store:
			_, err = reserveOnMongo(ctx, db, message, Order{Item: "book"})
		}
		return retryUnlessSettled(err)
	}
}

func newMessageRecipe(reserve func(id string) recipe.Message) recipe.Recipe {
	return recipe.Recipe{
		Tables: stockTable,
		Steps:  []recipe.Step{recipe.At(0, reserve("1"), reserve("2")), recipe.At(3*time.Hour, reserve("3"))},
		Rows:   "SELECT quantity || ' in stock' FROM stock",
		Want:   []string{"7 in stock"},
	}
}

func TestRecipeMessage(t *testing.T) {
	r := newMessageRecipe(reserveBook)
	r.Check(t)

	book := bson.M{"_id": "book"}
	r.Rows = ""
	r.Deploy = func(p *recipe.Process) error {
		stock := p.Native.(*mongo.Store).Database().Collection("stock")
		_, err := stock.ReplaceOne(t.Context(), book, bson.M{"quantity": 10}, options.Replace().SetUpsert(true))
		return err
	}
	r.Read = func(p *recipe.Process) ([]string, error) {
		var row struct{ Quantity int }
		err := p.Native.(*mongo.Store).Database().Collection("stock").FindOne(t.Context(), book).Decode(&row)
		return []string{fmt.Sprint(row.Quantity, " in stock")}, err
	}
	r.Expect(t, recipe.MongoRace)
}

func TestRecipeMistakeConsumerAlwaysAcknowledges(t *testing.T) {
	r := newMessageRecipe(func(id string) recipe.Message {
		return func(ctx context.Context, p *recipe.Process, sentAt time.Time) error {
			_ = reserveBook(id)(ctx, p, sentAt)
			return nil
		}
	})
	r.Expect(t, recipe.Failures, "missing: 7 in stock", "extra: 8 in stock")
}

// The two deliveries of a race are under way together, so both can pass a check before either has acted.
func TestRecipeMistakeCheckThenAct(t *testing.T) {
	meeting := make(chan struct{})
	charge := func(_ context.Context, p *recipe.Process, _ time.Time) error {
		_, isCharged := p.Books.Find("order-42")
		select {
		case meeting <- struct{}{}:
		case <-meeting:
		case <-time.After(hangGuard):
		}
		if !isCharged {
			p.Books.Add("charged", "order-42")
		}
		return nil
	}
	r := recipe.Recipe{Steps: []recipe.Step{recipe.At(0, charge)}, Want: []string{"charged"}}
	r.Expect(t, recipe.PostgresRace, "extra: charged")
}
