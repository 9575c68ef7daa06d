package mongo_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
)

// The names of a route, and the link of a renamed one, are in other partitions than the response.
func TestShardedLayoutKeepsTheKeysOfARenamedRoute(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	s := newConvertible(t).shard()
	post := func(variable, key string) string {
		mux := http.NewServeMux()
		mux.Handle("POST /orders/{"+variable+"}", idempotency.Handler(s, func(w http.ResponseWriter, _ *http.Request, _ *mongo.Tx) error {
			_, err := fmt.Fprint(w, variable)
			return err
		}, idempotency.Options{Caller: idempotency.OneCaller, On4xx: idempotency.RollBackRows}))
		r := httptest.NewRequest(http.MethodPost, "/orders/1", nil)
		r.Header.Set("Idempotency-Key", key)
		w := httptest.NewRecorder()
		mux.ServeHTTP(w, r)
		return w.Body.String()
	}
	for _, first := range []string{"a", "b"} {
		for _, variable := range []string{first, "a", "b", "c"} {
			assert.Equal(t, first, post(variable, "key-"+first))
		}
	}
}
