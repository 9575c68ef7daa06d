package traces_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"go.opentelemetry.io/otel/trace"
)

func TestOneTraceOverHTTP(t *testing.T) {
	for name, want := range map[string][]string{
		"":           {"request", "commit owner", "publish effect orders", "handle message POST"},
		"middleware": {"middleware", "handle message POST"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSystem(t)
			handled := make(chan trace.SpanContext, 10)
			receiver := idempotency.Handler(s.newStore(), func(_ http.ResponseWriter, r *http.Request, _ *memory.Tx) error {
				handled <- trace.SpanContextFromContext(r.Context())
				return nil
			}, idempotency.Options{Caller: idempotency.OneCaller, On4xx: idempotency.RollBackRows})
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				ctx := r.Context()
				if name != "" { // it does not trust the headers
					ctx, _ = s.provider.Tracer("test").Start(ctx, name)
				}
				receiver.ServeHTTP(w, r.WithContext(ctx))
			}))
			t.Cleanup(server.Close)
			s.start(relay.New(s.commit(s.request()), &relay.HTTPPublisher{URL: server.URL}, relay.Options{}).Run)
			span := <-handled
			assert.Equal(t, want, s.ancestry(span))
			assert.Equal(t, name == "", span.TraceState().String() == tracestate)
		})
	}
}
