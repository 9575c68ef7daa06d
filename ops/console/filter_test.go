package console

import (
	"testing"
	"time"

	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
)

var noon = time.Date(2026, time.March, 1, 13, 0, 0, 5000, time.FixedZone("CET", 3600))

func TestLinkKeepsTheOrderOfItsParameters(t *testing.T) {
	f := ops.Filter{
		Kind: "job", State: "held", Name: "mail", Tenant: "acme", Trigger: "trigger/a/b/c", Error: "no user",
		Since: noon, Until: noon.Add(time.Hour), After: "x", Limit: 5, Newest: true, Payloads: true,
	}
	const want = "?page=list&kind=job&state=held&name=mail&tenant=acme&trigger=trigger/a/b/c&error=no+user" +
		"&since=2026-03-01+12%3A00%3A00.000005&until=2026-03-01+13%3A00%3A00.000005&after=x"
	assert.Equal(t, want, filterLink("list", f))
}

func TestTabsTakeErrorsAndTimesForSearches(t *testing.T) {
	for f, isSearch := range map[ops.Filter]bool{
		{State: "failed"}: false, {Name: "x"}: false, {Tenant: "x"}: false, {Trigger: "x"}: false,
		{Error: "x"}: true, {Since: noon}: true, {Until: noon}: true,
	} {
		f.Kind = "job"
		assert.Equal(t, isSearch, mayHaveRecords(f, ops.StateCount{AtLeast: true}), "%+v", f)
		assert.Equal(t, !isSearch, new(request).leavesTabOpen(f), "%+v", f)
	}
	assert.False(t, new(request).leavesTabOpen(ops.Filter{Kind: "job", After: "x"}))
}
