package engine_test

import (
	"encoding/binary"
	"slices"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// withLimit returns a store in which one job runs under a limit per key, and another waits.
func withLimit(t *testing.T) (*memory.Store, occurrence.Claimed) {
	t.Helper()
	db := memory.New()
	for range 2 {
		_, err := occurrence.Define[int]("hook", occurrence.JobOptions{}).Record(t.Context(), db, 1, &occurrence.RecordOptions{LimitKey: "a"})
		require.NoError(t, err)
	}
	endpoint := occurrence.LimitDefinition{Name: "endpoint", LimitOptions: occurrence.LimitOptions{Concurrency: 1, PerKey: true}}
	claimed, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{
		Scope: countersign.DefaultScope(), Worker: "w", Triggers: []string{"hook"}, Limits: map[string][]occurrence.LimitDefinition{"hook": {endpoint}},
	})
	require.NoError(t, err)
	require.Len(t, claimed, 1)
	return db, claimed[0]
}

func TestVerifyFindsDamagedLimits(t *testing.T) {
	tier.Slow(t)
	db, _ := withLimit(t)
	require.NoError(t, db.ConfigureLimitKey(t.Context(), occurrence.ConfigureLimitKey{Limit: "not stored yet", Key: "a", Concurrency: 2}))
	found, err := storeadmin.Verify(t.Context(), db.Store, nil)
	require.NoError(t, err)
	require.Empty(t, found)

	for _, c := range []struct {
		rule, table   string
		where, change values
	}{
		{"limit_missing", "limits", nil, nil},
		{"limit_missing", "limited_triggers", nil, values{"limit_names": []byte(`["other"]`)}},
		{"limit_missing", "limit_keys", values{"limit_key": "a"}, values{"name": "other"}},
		{"limit_names", "limited_triggers", nil, values{"limit_names": []byte(`{`)}},
		{"limit_values", "limits", nil, values{"concurrency": int64(-1)}},
		{"limit_values", "limits", nil, values{"overridden": "{"}},
		{"limit_values", "limit_keys", nil, values{"configured": `{"RateLimit":{"Count":5}}`}},
		{"limit_values", "limit_keys", nil, values{"overridden": `{"Concurrency":-1}`}},
		{"limit_places", "limit_keys", nil, values{"places": []byte{2}}},
		{"limit_places", "limit_keys", nil, values{"places": []byte{2, 2, 2, 0, 0, 2}}},
		{"occurrence_place", "occurrences", values{"phase": int64(1)}, values{"limit_key": "b"}},
		{"trigger_settings", "queue_triggers", nil, values{"key_turns": []byte{1}}},
	} {
		t.Run(c.rule, func(t *testing.T) {
			db, _ := withLimit(t)
			damage(t, db, c.table, c.where, c.change)
			assertViolation(t, db, c.rule)
		})
	}
}

func TestVerifyFindsAPlaceOfALaterEpoch(t *testing.T) {
	db, running := withLimit(t)
	tables := engine.Tables()
	var place []byte
	for _, table := range tables {
		if table.Name != "queues" {
			continue
		}
		for row, err := range engine.Rows(t.Context(), db.Store, table) {
			require.NoError(t, err)
			place = binary.AppendVarint(nil, row[0].(int64))
		}
	}
	place = binary.AppendVarint(place, int64(running.Number))
	place = binary.AppendVarint(place, 7)
	damage(t, db, "limit_keys", values{"limit_key": "a"}, values{"places": place})
	assertViolation(t, db, "limit_places")
}

func assertViolation(t *testing.T, db *memory.Store, rule string) {
	t.Helper()
	found, err := storeadmin.Verify(t.Context(), db.Store, nil)
	require.NoError(t, err)
	assert.True(t, slices.ContainsFunc(found, func(v storeadmin.Violation) bool { return v.Rule == rule }), "%+v", found)
}
