package tour

import (
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/require"
)

// takeManyQueues claims and ticks in an event store that is polled through the wake indexes.
func takeManyQueues(t testing.TB, s store.Backend) {
	t.Helper()
	ctx := t.Context()
	all := countersign.Scope{EventStore: "tenants"}
	_, err := s.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: all.EventStore, Triggers: []trigger.Trigger{{ID: "t", Schema: []byte("true")}}})
	require.NoError(t, err)
	for i := range 33 {
		job := occurrence.Record{Trigger: "t", IdempotencyID: "1", Payload: []byte("1"), NotBefore: time.Now().AddDate(i, 0, -1)}
		scope := countersign.Namespace{EventStore: all.EventStore, Name: fmt.Sprint(i)}.Scope()
		_, err = s.RecordOccurrences(ctx, occurrence.RecordOccurrences{Scope: scope, Records: []occurrence.Record{job}})
		require.NoError(t, err)
	}
	for range 2 {
		_, err = s.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: all, Worker: "w"})
		require.NoError(t, err)
	}
	_, err = s.TickSchedules(ctx, all)
	require.NoError(t, err)
}
