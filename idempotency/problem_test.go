package idempotency_test

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"testing"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/testing/routers"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
)

func failWith(err error) func(http.ResponseWriter, *http.Request, *memory.Tx) error {
	return func(http.ResponseWriter, *http.Request, *memory.Tx) error { return err }
}

func TestOwnFormatKeepsStatusAndHeaders(t *testing.T) {
	for want, write := range map[string]func(http.ResponseWriter, *http.Request, idempotency.Problem){
		"503":             func(http.ResponseWriter, *http.Request, idempotency.Problem) {},
		"503 unavailable": routers.Coded.WriteProblem,
		"502": func(w http.ResponseWriter, _ *http.Request, _ idempotency.Problem) {
			w.WriteHeader(http.StatusBadGateway)
		},
	} {
		o := quiet
		o.DocsURL = "/docs"
		o.WriteProblem = write
		w := post(route(memory.New(), failWith(io.EOF), o), "key", "")
		assert.Equal(t, want, routers.Summary(w))
		assert.Equal(t, "1", w.Header().Get("Retry-After"))
		assert.Contains(t, w.Header().Get("Link"), "/docs")
		assert.NotContains(t, w.Header().Get("Content-Type"), "problem")
	}
}

func TestOwnFormatIsForAllProblemsAndNothingElse(t *testing.T) {
	ofAnotherService := post(route(memory.New(), count(new(int)), quiet), "", "").Body.String()
	h := route(memory.New(), func(w http.ResponseWriter, _ *http.Request, _ *memory.Tx) error {
		http.Error(w, ofAnotherService, http.StatusBadRequest)
		return nil
	}, routers.Coded)
	for range 2 {
		assert.Equal(t, "400 "+ofAnotherService, routers.Summary(post(h, "key", "")))
	}
	assert.Equal(t, "400 key-missing", routers.Summary(post(h, "", "")))
	assert.Equal(t, "422 key-reused", routers.Summary(post(h, "key", "other")))
	assert.Equal(t, "500 failed", routers.Summary(post(idempotency.Middleware(memory.New(), routers.Coded)(nil), "key", "")))
}

// A refusal is stored as a reason with CompareBytes, and as a whole response with CompareContent.
func TestStoredRefusalHasTheFormatOfEachProcess(t *testing.T) {
	for _, comparison := range []idempotency.Comparison{idempotency.CompareBytes, idempotency.CompareContent} {
		db := memory.New()
		refuse := failWith(once.Refuse(errors.New("sold out")))
		standard := idempotency.Options{Caller: idempotency.OneCaller, On4xx: idempotency.RollBackRows, Compare: comparison}
		own := standard
		own.WriteProblem = func(w http.ResponseWriter, _ *http.Request, p idempotency.Problem) { fmt.Fprintf(w, "%v", p) }
		for _, isRetry := range []bool{false, true} {
			w := serve(route(db, refuse, own), asJSON("{}").request())
			assert.Equal(t, "409 {refused The request was refused 409 sold out}", routers.Summary(w))
			assert.Equal(t, isRetry, w.Header().Get(replayed) == "true")
		}
		assert.Equal(t, "sold out", assertProblem(t, serve(route(db, refuse, standard), asJSON("{}").request()), http.StatusConflict, "refused"))
	}
}
