package engine_test

import (
	"testing"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSchemaWithAByteOrderMarkIsTheSameSchema(t *testing.T) {
	const clean = `{"type": "object"}`
	db := memory.New()
	for i, text := range []string{"\ufeff" + clean, clean, "\ufeff" + clean} {
		triggers := []trigger.Trigger{{ID: "ship", Schema: []byte(text)}}
		kind, err := db.RegisterTriggers(t.Context(), trigger.RegisterTriggers{Triggers: triggers})
		require.NoError(t, err)
		assert.Equal(t, i == 0, kind.Changed)

		types := []eventlog.EventType{{ID: "shipped", Schema: []byte(text)}}
		event, err := db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "default", Types: types})
		require.NoError(t, err)
		assert.Equal(t, i == 0, event.Changed)
	}
	stored, err := db.ReadTriggers(t.Context(), trigger.ReadTriggers{})
	require.NoError(t, err)
	require.Len(t, stored, 1)
	assert.Equal(t, clean, string(stored[0].Schema))

	records := []occurrence.Record{{Trigger: "ship", IdempotencyID: "1", Payload: []byte("1")}}
	recorded, err := db.RecordOccurrences(t.Context(), occurrence.RecordOccurrences{Records: records})
	require.NoError(t, err)
	assert.ErrorAs(t, recorded[0].Err, new(*occurrence.PayloadInvalidError))
}
