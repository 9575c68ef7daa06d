package occurrence_test

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRecordAllEnqueuesANewKindInOrder(t *testing.T) {
	for name, c := range map[string]struct{ count, padding int }{
		"none":           {0, 0},
		"too many":       {occurrence.MaxRecords + 1, 0},
		"too many bytes": {13, occurrence.MaxPayloadBytes - 10},
	} {
		t.Run(name, func(t *testing.T) {
			db := countersigntest.Memory(t).Open()
			keyOf := strings.TrimSpace
			job := occurrence.Define[string]("index", occurrence.JobOptions{}).WithLimitKey(keyOf)
			var payloads []string
			for i := range c.count {
				payloads = append(payloads, strconv.Itoa(i)+strings.Repeat(" ", c.padding))
			}
			recorded, err := job.RecordAll(t.Context(), db, payloads, &occurrence.RecordOptions{Priority: 3})
			require.NoError(t, err)
			require.Len(t, recorded, c.count)
			for i, stored := range countersigntest.Jobs[string](t, db, "index", c.count) {
				want := []any{occurrence.Recorded{ID: stored.ID}, strconv.Itoa(i), strconv.Itoa(i), 3}
				require.Equal(t, want, []any{occurrence.Recorded{ID: recorded[i].ID, AlreadyRecorded: recorded[i].AlreadyRecorded}, keyOf(stored.Payload), stored.LimitKey, stored.Priority})
			}
		})
	}
}

func TestRecordAllRecordsNothingIfAnythingIsInvalid(t *testing.T) {
	for name, c := range map[string]struct {
		last    any
		options occurrence.RecordOptions
		want    string
	}{
		"no JSON":    {last: context.Canceled.Error, want: "payload 1000"},
		"too large":  {last: strings.Repeat("x", occurrence.MaxPayloadBytes), want: "payload 1000"},
		"old schema": {last: 1, want: "payload 1000"},
		"ID":         {"", occurrence.RecordOptions{ID: "a"}, "call Record"},
		"UniqueKey":  {"", occurrence.RecordOptions{UniqueKey: "a"}, "call Record"},
	} {
		t.Run(name, func(t *testing.T) {
			db := countersigntest.Memory(t).Open()
			for _, schema := range []string{`{"type":"integer"}`, `{"type":"string"}`} {
				req := trigger.RegisterTriggers{EventStore: countersign.DefaultScope().EventStore, Triggers: []trigger.Trigger{{ID: "index", Schema: []byte(schema)}}}
				_, err := db.RegisterTriggers(t.Context(), req)
				require.NoError(t, err)
			}
			payloads := append(slices.Repeat([]any{"valid"}, occurrence.MaxRecords), c.last)
			recorded, err := occurrence.Define[any]("index", occurrence.JobOptions{}).RecordAll(t.Context(), db, payloads, &c.options)
			require.ErrorContains(t, err, c.want)
			assert.Empty(t, recorded)
			countersigntest.Jobs[any](t, db, "index", 0)
		})
	}
}
