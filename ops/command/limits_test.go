package command_test

import (
	"encoding/json"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/command"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// newMailServer returns a server with the job kind mail in some tenants. Its code allows 20 jobs at once.
func newMailServer(t *testing.T, tenants ...string) *server {
	s := newServer(t)
	db := memory.Open(s.databases[shopDSN])
	defer db.Close()
	for _, tenant := range tenants {
		scope := countersign.Namespace{EventStore: "default", Name: tenant}.Scope()
		_, err := occurrence.Define[int]("mail", occurrence.JobOptions{}).Record(t.Context(), db, 1, &occurrence.RecordOptions{Scope: scope})
		require.NoError(t, err)
		_, err = db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{
			Scope: scope, Triggers: []string{"mail"}, Worker: "w", Definitions: map[string]occurrence.Definition{"mail": {LiveLeases: 20}},
		})
		require.NoError(t, err)
	}
	return s
}

func TestLimitsPrintsAndChangesLimits(t *testing.T) {
	s := newMailServer(t, "default")
	assert.Regexp(t, `mail +default +20 \(code\) +none \(code\)`, s.run(0, "limits"))
	assert.Equal(t, command.Read, s.requests[0].Access)

	assert.Contains(t, s.run(0, "limits -concurrency 5 -reason slow -dry-run mail"), "would have concurrency 5 (before: 20)")
	assert.Contains(t, s.run(0, "limits -concurrency 4 -rate 100/m -burst 10 -reason slow -operator ann mail"),
		"now has concurrency 4 (before: 20) and rate limit 100 per minute with bursts of 10 (before: none)")
	assert.Regexp(t, `4 \(override; the code says 20\) .* ann at .*: slow \(concurrency from 20 to 4`, s.run(0, "limits mail"))
	assert.Contains(t, s.run(0, "limits -rate none -reason fast mail"), "concurrency 4 (before: 4) and rate limit none")

	var reset ops.ChangedLimits
	require.NoError(t, json.Unmarshal([]byte(s.run(0, "limits -reset -reason over -json trigger/default/default/mail")), &reset))
	assert.Equal(t, ops.Limits{Concurrency: 20}, reset.Limits)
	assert.Equal(t, ops.Limits{Concurrency: 4}, reset.Before)
}

func TestLimitsReadsAndPrintsUnlimited(t *testing.T) {
	s := newMailServer(t, "default")
	assert.Contains(t, s.run(0, "limits -concurrency 1000000 -reason backlog -dry-run mail"), "would have concurrency unlimited")
	assert.Contains(t, s.run(0, "limits -concurrency unlimited -reason backlog mail"), "now has concurrency unlimited (before: 20)")
	assert.Regexp(t, `unlimited \(override; .*concurrency from 20 to unlimited`, s.run(0, "limits mail"))
	assert.Regexp(t, `"concurrency": ?1000000`, s.run(0, "limits -json mail"))
	assert.Contains(t, s.run(0, "show trigger/default/default/mail"), "1 running (unlimited)")
}

func TestLimitsNamesWhoWasFirst(t *testing.T) {
	s := newMailServer(t, "default")
	var seen ops.KindLimits
	require.NoError(t, json.Unmarshal([]byte(s.run(0, "limits -json mail")), &seen))
	s.run(0, "limits -concurrency 4 -reason slow -operator day-shift mail")
	assert.Contains(t, s.run(1, "limits -concurrency 9 -reason slow -seen "+seen.Seen+" mail"), "day-shift")
}

func TestLimitsChangesOneTenantAtATime(t *testing.T) {
	s := newMailServer(t, "north", "south")
	assert.Contains(t, s.run(2, "limits -concurrency 4 -reason slow mail"), "Add -tenant")
	s.run(0, "limits -concurrency 4 -reason slow -tenant south mail")
	assert.Regexp(t, `north +20 .*\n.*south +4 `, s.run(0, "limits mail"))
}

func TestNameCanSayWhetherItMeansJobsOrFlows(t *testing.T) {
	s := newMailServer(t, "default")
	db := memory.Open(s.databases[shopDSN])
	defer db.Close()
	_, err := flow.Define[int, int]("mail", flow.Options{}).Start(t.Context(), db, 1, nil)
	require.NoError(t, err)
	require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "mail"}))

	assert.Contains(t, s.run(2, "limits -concurrency 4 -reason slow mail"), "several job kinds")
	assert.Contains(t, s.run(0, "limits -concurrency 4 -reason slow job:mail"), "trigger/default/default/mail now has")
	assert.Contains(t, s.run(0, "pause -reason migration job:mail"), "trigger/default/default/mail")
	assert.Contains(t, s.run(0, "list -state waiting mail"), "flow:mail")
	assert.NotContains(t, s.run(0, "list -state waiting job:mail"), "flow:mail")
	assert.Contains(t, s.run(0, "list -state claimed job:mail"), "job/")
	for name, want := range map[string]int{"mail": 1, "job:mail": 0} {
		outbox, err := ops.List(t.Context(), db, ops.Filter{Kind: countersign.EffectSubject, State: "pending", Name: name})
		require.NoError(t, err)
		assert.Len(t, outbox.Items, want, name)
	}
}

func TestLimitsExplainsMistakes(t *testing.T) {
	s := newMailServer(t, "default")
	for flags, want := range map[string]string{
		"-concurrency 0 -reason r mail":       "use pause",
		"-concurrency 2000000 -reason r mail": "not between 1 and 1000000",
		"-rate 100 -reason r mail":            "like 10/s",
		"-rate 5/0s -reason r mail":           "period is not between",
		"-burst 5 -reason r mail":             "needs a -rate",
		"-concurrency 2 mail":                 "-reason must say why",
		"-concurrency 2 -reason r":            "name the job kind",
		"-reason r mail":                      "nothing is to be changed",
		"-concurrency 2 -reason r mial":       `no job kind "mial"`,
	} {
		printed := s.run(2, "limits "+flags)
		assert.Contains(t, printed, want)
		assert.NotContains(t, printed, "RateLimit{")
	}
}
