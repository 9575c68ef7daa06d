package sqlite_test

import (
	"fmt"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A page of a queue can have more triggers than SQLite allows terms in a compound statement.
func TestPageOfManyTriggers(t *testing.T) {
	tier.Slow(t)
	const total = 700
	db, err := sqlite.Open(t.Context(), migratedFile(t), nil)
	require.NoError(t, err)
	defer db.Close()
	scope := countersign.Application("shop")
	var triggers []trigger.Trigger
	var records []occurrence.Record
	for i := range total {
		id := fmt.Sprintf("t%03d", i*37%total)
		triggers = append(triggers, trigger.Trigger{ID: id, Schema: []byte("true")})
		records = append(records, occurrence.Record{Trigger: id, IdempotencyID: fmt.Sprint(i), Payload: []byte("1")})
	}
	_, err = db.RegisterTriggers(t.Context(), trigger.RegisterTriggers{EventStore: "shop", Triggers: triggers})
	require.NoError(t, err)
	_, err = db.RecordOccurrences(t.Context(), occurrence.RecordOccurrences{Scope: scope, Records: records})
	require.NoError(t, err)
	page, err := db.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: scope, State: occurrence.Waiting, Limit: 1000})
	require.NoError(t, err)
	require.Len(t, page.Occurrences, total)
	for i, o := range page.Occurrences {
		assert.Equal(t, fmt.Sprint(i), o.IdempotencyID, "in the order in which they were recorded")
	}
}
