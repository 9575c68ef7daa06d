package command_test

import (
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func newLimitedServer(t *testing.T) *server {
	s := newServer(t)
	db := memory.Open(s.databases[shopDSN])
	defer db.Close()
	incident.FillLimits(t, db)
	return s
}

func TestLimitsPrintsAndChangesNamedLimits(t *testing.T) {
	s := newLimitedServer(t)
	all := s.run(0, "limits")
	assert.Regexp(t, `endpoint +each +2 +2 \(code\) +none \(code\) +keys: 2 active, 1 full, 1 paused`, all)
	assert.Regexp(t, `endpoint +"slow" +2 .* full`, all)
	assert.Regexp(t, `provider .* none \(code\) +1 per hour \(code\) +full`, all)
	assert.Contains(t, all, "endpoint is used by webhook")

	assert.Contains(t, s.run(0, "limits -key slow -concurrency 5 -reason paid endpoint"), "limit/default/endpoint/slow now has concurrency 5 (before: 2)")
	assert.Regexp(t, `"slow" +2 +5 \(override; the code says 2\) .* has room .*paid`, s.run(0, "limits limit/default/endpoint/slow"))
	assert.Contains(t, s.run(0, "limits -key busy -resume -reason over endpoint"), "now has no pause")
	assert.Regexp(t, `"busy" +0 .* has room`, s.run(0, "limits -key busy endpoint"))
	assert.Contains(t, s.run(0, "limits -concurrency 3 -reason slow provider"), "now has concurrency 3 (before: none)")
	assert.Contains(t, s.run(2, "limits -concurrency unlimited -reason fast provider"), "not between 1 and 10000")
	assert.Contains(t, s.run(0, "acts"), "limit/default/endpoint/busy")
	assert.Contains(t, s.run(2, "limits -key a"), "-key needs the name of a limit")
}

func TestResumeTakesTheLimitIfAJobKindHasItsName(t *testing.T) {
	s := newLimitedServer(t)
	db := memory.Open(s.databases[shopDSN])
	defer db.Close()
	_, err := occurrence.Define[int]("provider", occurrence.JobOptions{}).Record(t.Context(), db, 1, nil)
	require.NoError(t, err)
	assert.Contains(t, s.run(0, "limits -resume -reason over provider"), "limit/default/provider now has no pause")
}

func TestStatusAndListNameTheLimits(t *testing.T) {
	s := newLimitedServer(t)
	status := s.run(0, "status")
	assert.Contains(t, status, `4 jobs wait for the limit "endpoint", as planned`)
	assert.Contains(t, status, "endpoint (webhook): 2 running, keys: 2 active, 1 full, 1 paused\n    \"slow\": 2 running, full")
	assert.Contains(t, s.run(0, "status -json"), `{"kind":"limit","name":"provider","named_limit":{`)
	assert.Contains(t, s.run(0, "list -state rate_limited"), `rate_limited: waits for the limit "endpoint" for the key "busy", at least until`)
}
