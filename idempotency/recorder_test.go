package idempotency_test

import (
	"io"
	"net/http"
	"testing"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/testing/routers"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
)

func TestWriterOfMiddleware(t *testing.T) {
	routers.RunWriter(t, func(db routers.Database, o idempotency.Options, handle http.HandlerFunc) http.Handler {
		return behind(db, handle, o)
	})
}

func TestWriterOfHandler(t *testing.T) {
	routers.RunWriter(t, func(db routers.Database, o idempotency.Options, handle http.HandlerFunc) http.Handler {
		return idempotency.Handler(db, func(w http.ResponseWriter, r *http.Request, _ once.Tx) error {
			handle(w, r)
			return nil
		}, o)
	})
}

func TestErrorOfWriteCannotBecomeARefusal(t *testing.T) {
	h := route(memory.New(), func(w http.ResponseWriter, _ *http.Request, _ *memory.Tx) error {
		_, err := io.WriteString(w, routers.Megabyte)
		return once.Refuse(err)
	}, quiet)
	assertProblem(t, post(h, "key", ""), http.StatusInternalServerError, "response-too-large")
}

func TestRollbackAfterAnErrorOfWriteKeepsTheProblem(t *testing.T) {
	h := route(memory.New(), func(w http.ResponseWriter, r *http.Request, _ *memory.Tx) error {
		_, err := io.WriteString(w, routers.Megabyte)
		idempotency.Rollback(r.Context())
		return err
	}, quiet)
	assertProblem(t, post(h, "key", ""), http.StatusInternalServerError, "response-too-large")
}

// This body passes the writer, but its answer also has the status and the headers.
func TestResponseJustOverTheLimit(t *testing.T) {
	h := route(memory.New(), func(w http.ResponseWriter, _ *http.Request, _ *memory.Tx) error {
		_, err := w.Write(make([]byte, once.MaxAnswerBytes/4*3))
		assert.NoError(t, err)
		return nil
	}, quiet)
	assertProblem(t, post(h, "key", ""), http.StatusInternalServerError, "response-too-large")
}
