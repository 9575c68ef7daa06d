package idempotency

import (
	"context"
	"net/http"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/telemetry"
)

// tracedContext returns the context of a request, in which its operation continues the trace of the sender. If middleware has
// begun a span, that decides: it may have chosen not to trust the headers.
func tracedContext(r *http.Request, t countersign.Telemetry) context.Context {
	ctx := r.Context()
	if t == nil || telemetry.Current(ctx, t).Parent != "" {
		return ctx
	}
	return telemetry.WithRemote(ctx, strings.Join(r.Header.Values("Traceparent"), ","), strings.Join(r.Header.Values("Tracestate"), ","))
}
