package postgres_test

import (
	"context"
	"strconv"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// tx.Record reads nothing once it knows its trigger. Whatever has changed since, the committed run of the handler has got
// the verdict that a read would have given.
func TestDeferredRecordGetsTheVerdictOfARead(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	scope := countersign.DefaultScope()
	requireStrings := func(t *testing.T, other *postgres.Store) {
		_, err := other.RegisterTriggers(t.Context(), trigger.RegisterTriggers{EventStore: scope.EventStore, Triggers: []trigger.Trigger{{ID: "ship", Schema: []byte(`{"type":"string"}`)}}})
		require.NoError(t, err)
	}
	deleteQueue := func(t *testing.T, other *postgres.Store) {
		_, err := other.Pool().Exec(t.Context(), "TRUNCATE countersign.queues, countersign.queue_triggers, countersign.occurrences, countersign.occurrence_ids")
		require.NoError(t, err)
	}
	for name, tt := range map[string]struct {
		change     func(*testing.T, *postgres.Store)
		id         string
		payloads   []int
		isRefused  bool
		runs, jobs int
	}{
		"new job":                    {id: "new", payloads: []int{1}, runs: 1, jobs: countedCalls + 1},
		"duplicate":                  {id: "1", payloads: []int{1}, runs: 1, jobs: countedCalls},
		"twice in a handler":         {id: "new", payloads: []int{1, 1}, runs: 1, jobs: countedCalls + 1},
		"another payload":            {id: "1", payloads: []int{2}, isRefused: true, runs: 2, jobs: countedCalls},
		"two payloads in a handler":  {id: "new", payloads: []int{1, 2}, isRefused: true, runs: 1, jobs: countedCalls + 1},
		"the schema has changed":     {change: requireStrings, id: "new", payloads: []int{1}, isRefused: true, runs: 2, jobs: countedCalls},
		"the queue has been deleted": {change: deleteQueue, id: "new", payloads: []int{1}, runs: 2, jobs: 1},
	} {
		for _, writesLast := range []bool{false, true} {
			t.Run(name+", writes last: "+strconv.FormatBool(writesLast), func(t *testing.T) {
				dsn := suiteDatabase(t, serverDSN(t))
				s := openCounted(t, dsn, "")
				require.Equal(t, 3, s.roundTripsOfMessage(t))
				if tt.change != nil {
					tt.change(t, openApplication(t, dsn, postgres.Options{BusyTimeout: patience}).Store)
				}
				runs := 0
				isRefused, err := once.Do(t.Context(), s.Store, sale("last"), func(ctx context.Context, tx *postgres.Tx) (isRefused bool, err error) {
					runs++
					for _, payload := range tt.payloads {
						isRefused = countersign.KindOf(tx.Record(ctx, "ship", tt.id, payload)) != nil
					}
					if writesLast {
						_, err = tx.PGX.Exec(ctx, insertSale)
					}
					return isRefused, err
				})
				require.NoError(t, err)
				assert.Equal(t, tt.isRefused, isRefused)
				assert.Equal(t, tt.runs, runs)
				page, err := s.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: scope, State: occurrence.Waiting})
				require.NoError(t, err)
				require.Len(t, page.Occurrences, tt.jobs)
				if tt.jobs > countedCalls {
					assert.Equal(t, "new", page.Occurrences[countedCalls].IdempotencyID, "jobs keep their order")
				}
			})
		}
	}
}
