//go:build releases

// The Makefile always sets this tag. A copy of the example lacks it, and so compiles without the internal harness.

package main

import (
	"context"
	"errors"
	"net/http"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/recipe"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/sqlite"
)

// The outbox message goes to another system here, because the example's accounts are restored with its orders.
func TestRecipePaidOrder(t *testing.T) {
	post := func(command, key, body string) recipe.Message {
		return func(ctx context.Context, p *recipe.Process, _ time.Time) error {
			response := serve(ctx, p.State.(http.Handler), http.MethodPost, "/orders/42/"+command, key, body)
			if response.Header().Get("Retry-After") != "" {
				return errors.New(response.Body.String())
			}
			return nil
		}
	}
	recipe.Recipe{
		Tables: placedOrdersTable,
		Deploy: func(p *recipe.Process) error {
			p.State = newAPI(p.Native.(*sqlite.Store))
			p.Publish = func(message relay.Publication) { p.Books.AddOnce(message.Effect.Kind, message.ID) }
			return nil
		},
		Steps: []recipe.Step{
			recipe.At(0, post("add", "1", `{"Item":"book","Cents":1999}`), post("add", "2", `{"Item":"pen","Cents":250}`)),
			recipe.At(3*time.Hour, post("place", "3", `{"Customer":"ann"}`)),
			recipe.At(6*time.Hour, post("pay", "4", ""), post("pay", "second-click", "")),
		},
		Want: []string{orderPaid},
	}.Expect(t, recipe.Restores)
}
