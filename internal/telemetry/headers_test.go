package telemetry_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/stretchr/testify/assert"
)

const (
	ids    = "-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331"
	parent = "00" + ids + "-01"
)

func TestParseTraceparent(t *testing.T) {
	for text, want := range map[string]string{
		parent:                   parent,
		" " + parent + "\t":      parent,
		"00" + ids + "-00":       "00" + ids + "-00",
		"00" + ids + "-ff":       "00" + ids + "-03",
		"01" + ids + "-01-later": parent,
		"01" + ids + "-01later":  "",
		"ff" + ids + "-01":       "",
		"00" + ids + "-0g":       "",
		parent + "-later":        "",
		parent + "," + parent:    "",
		parent + "\r\nTo: x":     "",
		parent[:54]:              "",
		strings.ToUpper(parent):  "",
		"":                       "",

		"00-0af7651916cd43dd8448e\n211c80319c-b7ad6b7169203331-01": "",
		"00-00000000000000000000000000000000-b7ad6b7169203331-01":  "",
		"00-0af7651916cd43dd8448eb211c80319c-0000000000000000-01":  "",
	} {
		h := telemetry.Parse(text, "a=1")
		assert.Equal(t, want, h.Parent, "%q", text)
		assert.Equal(t, want == "", h.State == "", "%q", text)
	}
}

// entries returns a tracestate whose entries each have so many bytes.
func entries(count, size int) string {
	var all []string
	for n := range count {
		all = append(all, fmt.Sprintf("k%02d=%s", n, strings.Repeat("v", size-4)))
	}
	return strings.Join(all, ",")
}

func TestParseTracestate(t *testing.T) {
	long := "long=" + strings.Repeat("v", 200)
	for text, want := range map[string]string{
		"a=1, ,\tb@c=x y ":           "a=1,b@c=x y",
		"a=1,B=2":                    "",
		"a=1,b":                      "",
		"a=1\r\nTo: x":               "",
		"a=1\n":                      "",
		"a=\xff":                     "",
		entries(32, 5):               entries(32, 5),
		entries(33, 5):               "",
		entries(6, 100):              entries(5, 100),
		long + "," + entries(4, 100): entries(4, 100),
	} {
		assert.Equal(t, telemetry.Headers{Parent: parent, State: want}, telemetry.Parse(parent, text), "%q", text)
	}
}

// A propagator has one span. It notes the operations that begin.
type propagator struct {
	state string
	begun []countersign.Operation
}

func (p *propagator) Begin(ctx context.Context, op countersign.Operation) (context.Context, func(countersign.Result)) {
	p.begun = append(p.begun, op)
	return ctx, nil
}

func (*propagator) Trace(context.Context) string { return parent }

func (p *propagator) TraceHeaders(context.Context) (string, string) { return parent, p.state }

func TestTracestateIsStoredWithItsParent(t *testing.T) {
	for state, want := range map[string]string{"": "", "a=1,b=x-y": "a=1,b=x-y", entries(5, 100): entries(4, 100)} {
		p := &propagator{state: state}
		stored := telemetry.Trace(t.Context(), p)
		assert.LessOrEqual(t, len(stored), countersign.MaxTraceBytes)
		assert.Equal(t, state == "", stored == parent)
		assert.Equal(t, telemetry.Headers{Parent: parent, State: want}, telemetry.Stored(stored))
		telemetry.Begin(t.Context(), p, countersign.Operation{Trace: stored})
		assert.Equal(t, []countersign.Operation{{Trace: parent, TraceState: want}}, p.begun)
	}
}

func TestOnlyTheNextOperationHasTheRemoteParent(t *testing.T) {
	p := &propagator{}
	ctx, _ := telemetry.Begin(telemetry.WithRemote(t.Context(), parent, "a=1"), p, countersign.Operation{Name: "outer"})
	telemetry.Begin(ctx, p, countersign.Operation{Name: "inner"})
	assert.Equal(t, []countersign.Operation{{Name: "outer", Trace: parent, TraceState: "a=1"}, {Name: "inner"}}, p.begun)
}
