package databases_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strconv"
	"testing"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/httpchain"
	"github.com/countersign/countersign/internal/testing/routers"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A lateRouter is the context of a chi router whose middleware runs before the routing.
type lateRouter struct{ pattern string }

func (r *lateRouter) RoutePattern() string { return r.pattern }

type lateRouterKey struct{}

// A store checks a job against its cached trigger, and repeats the handler if that has changed.
func TestHandlerThatCannotRunAgainReadsFirst(t *testing.T) {
	t.Parallel()
	t.Run("postgres", func(t *testing.T) {
		db := onPostgres(t, 4)
		testReadsFirst(t, routers.Any(db), db)
	})
	t.Run("mongo", func(t *testing.T) {
		db := onMongo(t)
		testReadsFirst(t, routers.Any(db), db)
	})
}

func testReadsFirst(t *testing.T, db routers.Database, triggers trigger.Store) {
	ship := occurrence.Define[int]("ship", occurrence.JobOptions{})
	place := func(ctx context.Context, tx once.Tx) error {
		_, err := ship.Record(ctx, tx.(store.Backend), 1, nil)
		return err
	}
	placeAgain := func(_ http.ResponseWriter, r *http.Request) error {
		return place(r.Context(), idempotency.Tx[once.Tx](r.Context()))
	}
	chains := map[string]*httpchain.Chain{
		"gin": {Serve: placeAgain},
		"chi": {CanRepeat: true, Serve: func(w http.ResponseWriter, r *http.Request) error {
			r.Context().Value(lateRouterKey{}).(*lateRouter).pattern = "/orders"
			return placeAgain(w, r)
		}},
	}
	for i, name := range []string{"gin", "chi"} {
		for n := range 3 { // until the trigger is cached
			_, err := once.Do(t.Context(), db, once.Message{Handler: name, ID: strconv.Itoa(n)}, func(ctx context.Context, tx once.Tx) (int, error) {
				return 0, place(ctx, tx)
			})
			require.NoError(t, err)
		}
		revised := trigger.Trigger{ID: "ship", Schema: []byte(`{"maximum":` + strconv.Itoa(10+i) + `}`)}
		_, err := triggers.RegisterTriggers(t.Context(), trigger.RegisterTriggers{Triggers: []trigger.Trigger{revised}})
		require.NoError(t, err)
		ctx := context.WithValue(t.Context(), lateRouterKey{}, &lateRouter{})
		r := httptest.NewRequestWithContext(ctx, http.MethodPost, "/orders", nil)
		r.Header.Set("Idempotency-Key", name)
		w := httptest.NewRecorder()
		idempotency.Middleware(db, routers.Quiet)(chains[name]).ServeHTTP(w, r)
		assert.Equal(t, "200", routers.Summary(w), name)
	}
}
