package command

import (
	"testing"
	"time"

	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
)

var noon = time.Date(2026, time.March, 1, 13, 0, 0, 5000, time.FixedZone("CET", 3600))

func TestPrintedCommandKeepsTheOrderOfItsFlags(t *testing.T) {
	c := newCall(Program{Name: "shopctl"})
	c.variable = databaseVariable
	f := ops.Filter{
		Kind: "job", State: "held", Name: "mail", Tenant: "acme", Trigger: "trigger/a/b/c", Error: "no user",
		Since: noon, Until: noon.Add(time.Hour), After: "x", Limit: 5, Newest: true, Payloads: true,
	}
	const want = "shopctl retry -state held -trigger trigger/a/b/c -name mail -tenant acme " +
		"-since 2026-03-01T12:00:00.000005Z -until 2026-03-01T13:00:00.000005Z -error 'no user' -all job"
	assert.Equal(t, want, c.filterLine("retry", f, "-all"))
}

func TestOnlySomeFieldsLetAListStopEarly(t *testing.T) {
	for _, f := range []ops.Filter{{Error: "x"}, {Until: noon}, {State: "failed"}} {
		assert.True(t, isSearch(f), "%+v", f)
	}
	assert.False(t, isSearch(ops.Filter{Kind: "job", State: "held", Name: "x", Tenant: "x", Trigger: "x", Since: noon}))
}
