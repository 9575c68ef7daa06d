package telemetry_test

import (
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/meta"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/stretchr/testify/assert"
)

func TestTraceGivesWayToTheMetadata(t *testing.T) {
	const parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	entry := "v=" + strings.Repeat("x", 120)
	packed := func(state string) string { return telemetry.Parse(parent, state).Pack() }
	long := strings.Repeat("\xff", 250)
	for name, c := range map[string]struct{ trace, value, want string }{
		"no metadata":              {trace: parent, want: parent},
		"no trace":                 {value: "7"},
		"room for both":            {trace: packed(entry), value: "7", want: packed(entry)},
		"a long tracestate":        {trace: packed("a=1," + entry + "," + entry), value: long, want: packed("a=1")},
		"no room for a tracestate": {trace: packed(entry), value: long, want: parent},
		"another format":           {trace: strings.Repeat("t", 200), value: long},
		"a trace like metadata":    {trace: "own\x1ek=7", want: "own\x1ek=7"},
		"a separator in the trace": {trace: "own\x1etrace", value: "7", want: "own\x1etrace"},
	} {
		values := meta.Of(countersign.WithMeta(t.Context(), "k", c.value))
		column := telemetry.JoinMeta(c.trace, values)
		assert.LessOrEqual(t, len(column), countersign.MaxTraceBytes, name)
		trace, read := telemetry.SplitMeta(column)
		assert.Equal(t, c.want, trace, name)
		assert.Equal(t, values, read, name)
	}
}

func TestTraceOfAnEarlierReleaseIsNoMetadata(t *testing.T) {
	trace, values := telemetry.SplitMeta("own\x1etrace")
	assert.Equal(t, "own\x1etrace", trace)
	assert.Zero(t, values)
}
