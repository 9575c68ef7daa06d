package routers

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/idempotency"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A Mounter returns a service with the route POST /orders/{id} behind the middleware. The route calls handle with the
// router's writer and request.
type Mounter func(db Database, o idempotency.Options, handle http.HandlerFunc) http.Handler

// Coded are options without a log that write each problem as its code.
var Coded = idempotency.Options{
	Caller: idempotency.OneCaller,
	On4xx:  idempotency.RollBackRows,
	Logger: Quiet.Logger,
	WriteProblem: func(w http.ResponseWriter, _ *http.Request, p idempotency.Problem) {
		_, _ = io.WriteString(w, p.Code)
	},
}

// TooLarge is the outcome of a response that can't be stored, with the options [Coded].
var TooLarge = Outcome{Response: "500 response-too-large"}

// Megabyte is a body that can't be stored.
var Megabyte = strings.Repeat("a", 1<<20)

// RunWriter checks what handlers can do with their writer, on any router.
func RunWriter(t *testing.T, mount Mounter) {
	t.Helper()
	failCall := func(code string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusOK)
			w.Header().Set(http.TrailerPrefix+"Grpc-Status", code)
		}
	}
	export := func(afterError func(w http.ResponseWriter, err error)) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			for range 16 {
				if _, err := io.WriteString(w, Megabyte[:64<<10]); err != nil {
					afterError(w, err)
					return
				}
			}
			t.Error("the writer has kept a megabyte")
		}
	}
	page := func(status int) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { http.Error(w, Megabyte, status) }
	}
	for name, c := range map[string]struct {
		handle http.HandlerFunc
		want   Outcome
	}{
		"gRPC's unavailable": {failCall("14"), Outcome{Response: "200"}},
		"gRPC's not found":   {failCall("5"), Outcome{Response: "200", IsStored: true}},
		"too large, ignored": {export(func(http.ResponseWriter, error) {}), TooLarge},
		"too large, 500":     {export(func(w http.ResponseWriter, err error) { http.Error(w, err.Error(), http.StatusInternalServerError) }), TooLarge},
		"too large, panic":   {export(func(http.ResponseWriter, error) { panic(http.ErrAbortHandler) }), TooLarge},
		"large 404":          {page(http.StatusNotFound), TooLarge},
		"large 429":          {page(http.StatusTooManyRequests), Outcome{Response: "429 " + Megabyte}},
		"large 500":          {page(http.StatusInternalServerError), Outcome{Response: "500 " + Megabyte}},
	} {
		t.Run(name, func(t *testing.T) {
			shop := NewShop(t)
			shop.Expect(t, mount(shop.DB, Coded, func(w http.ResponseWriter, r *http.Request) {
				assert.NoError(t, shop.Insert(r.Context()))
				c.handle(w, r)
			}), c.want)
		})
	}
	t.Run("deadlines", func(t *testing.T) { checkDeadlines(t, mount) })
}

// checkDeadlines checks that the write deadline reaches the connection, and that the read deadline does not.
func checkDeadlines(t *testing.T, mount Mounter) {
	deadline := time.Unix(1<<32, 0)
	service := mount(NewShop(t).DB, Coded, func(w http.ResponseWriter, _ *http.Request) {
		controller := http.NewResponseController(w)
		assert.NoError(t, controller.SetWriteDeadline(deadline))
		assert.ErrorIs(t, controller.SetReadDeadline(deadline), http.ErrNotSupported)
	})
	connection := &deadlineWriter{ResponseRecorder: httptest.NewRecorder()}
	Post(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { service.ServeHTTP(connection, r) }), "/orders/1")
	require.Equal(t, http.StatusOK, connection.Code)
	assert.Equal(t, deadline, connection.deadline)
}

type deadlineWriter struct {
	*httptest.ResponseRecorder
	deadline time.Time
}

func (w *deadlineWriter) SetWriteDeadline(deadline time.Time) error {
	w.deadline = deadline
	return nil
}

func (*deadlineWriter) SetReadDeadline(time.Time) error { return nil }
