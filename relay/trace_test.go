package relay_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
)

// A fixedTrace is a telemetry that is no [countersign.TracePropagator].
type fixedTrace string

func (fixedTrace) Begin(ctx context.Context, _ countersign.Operation) (context.Context, func(countersign.Result)) {
	return ctx, nil
}

func (f fixedTrace) Trace(context.Context) string { return string(f) }

func TestTraceLeavesWithTheEffect(t *testing.T) {
	const (
		ofCommit = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
		ofRelay  = "00-0af7651916cd43dd8448eb211c80319c-00f067aa0ba902b7-01"
	)
	for name, c := range map[string]struct {
		commit, relay countersign.Telemetry
		parent, state []string
	}{
		"the relay's span":          {commit: fixedTrace(ofCommit), relay: fixedTrace(ofRelay), parent: []string{ofRelay}},
		"a relay without telemetry": {commit: fixedTrace(ofCommit), parent: []string{ofCommit}},
		"a stored tracestate":       {commit: fixedTrace("fe" + ofCommit[2:] + "-a=1"), parent: []string{ofCommit}, state: []string{"a=1"}},
		"another format":            {commit: fixedTrace("request\n7"), relay: fixedTrace("request\n8")},
		"no telemetry":              {},
	} {
		t.Run(name, func(t *testing.T) {
			medium := memory.NewMedium()
			commit(t, memory.OpenWith(medium, &memory.Options{Telemetry: c.commit}), "order", 0, durable.Intent{ID: "1"})
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				assert.Equal(t, c.parent, r.Header["Traceparent"])
				assert.Equal(t, c.state, r.Header["Tracestate"])
				stop()
			}))
			defer server.Close()
			db := memory.OpenWith(medium, &memory.Options{Telemetry: c.relay})
			assert.ErrorIs(t, relay.New(db, &relay.HTTPPublisher{URL: server.URL}, relay.Options{}).Run(ctx), context.Canceled)
		})
	}
}
