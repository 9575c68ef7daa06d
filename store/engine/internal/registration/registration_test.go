package registration_test

import (
	"log"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/trigger"
)

func TestRegistrationWarnsInTheDefaultLog(t *testing.T) {
	var logged strings.Builder
	log.SetOutput(&logged)
	t.Cleanup(func() { log.SetOutput(os.Stderr) })
	db := memory.New()
	loose := []byte(`{"prefixItems":[{}],"format":"uuid"}`)
	types := eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "exact", Schema: []byte(`{"type":"array"}`)}, {ID: "loose", Schema: loose}}}
	for range 2 { // also for a schema that is stored already
		_, err := db.RegisterEventTypes(t.Context(), types)
		require.NoError(t, err)
	}
	_, err := db.RegisterTriggers(t.Context(), trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: "mail", Schema: loose}}})
	require.NoError(t, err)
	types.Types[0].Schema = loose
	_, err = db.RegisterEventTypes(t.Context(), types)
	require.ErrorAs(t, err, new(*eventlog.SchemaChangedError))

	lines := strings.Split(strings.TrimSpace(logged.String()), "\n")
	require.Len(t, lines, 3)
	for i, names := range []string{"event_type=loose generation=1", "event_type=loose generation=1", "trigger=mail"} {
		assert.Regexp(t, `WARN .* event_store=shop `+names+` unchecked="prefixItems at /prefixItems .*; format uuid at /format `, lines[i])
	}
}
