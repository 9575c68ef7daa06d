package engine_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// usedStore returns an empty store whose id is in use, so that no request makes or checks it.
func usedStore(t *testing.T) *memory.Store {
	t.Helper()
	db := memory.New()
	require.NoError(t, claimMessages(t.Context(), db))
	damage(t, db, "store", map[string]any{"name": "id is unused"}, nil)
	return db
}

func propertiesOf(t *testing.T, db *memory.Store) (names []string) {
	t.Helper()
	for _, table := range engine.Tables() {
		if table.Name != "store" {
			continue
		}
		for row, err := range engine.Rows(t.Context(), db.Store, table) {
			require.NoError(t, err)
			names = append(names, row[0].(string))
		}
	}
	return names
}

func anotherProcess(db *memory.Store) engine.Store {
	return engine.New(engine.DriverOf(db.Store), engine.Options{BusyTimeout: time.Minute})
}

func sendOne(ctx context.Context, db store.Backend) error {
	return relay.Send(ctx, db, relay.Message{Kind: "placed", Key: "1", ID: "1"})
}

func recordOne(ctx context.Context, db store.Backend) error {
	_, err := occurrence.Define[int]("a", occurrence.JobOptions{}).Record(ctx, db, 1, nil)
	return err
}

func claimMessages(ctx context.Context, db store.Backend) error {
	_, err := db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "relay"})
	return err
}

func claimDefinedJobs(ctx context.Context, db store.Backend) error {
	_, err := db.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Worker: "worker", Definitions: map[string]occurrence.Definition{"a": {AttemptLimit: 3}}})
	return err
}

func TestFirstWorkOrClaimMakesTheID(t *testing.T) {
	for name, first := range map[string]func(context.Context, store.Backend) error{
		"job": recordOne, "message": sendOne, "worker": claimDefinedJobs, "relay": claimMessages,
	} {
		db := memory.New()
		require.NoError(t, engine.Initialise(t.Context(), anotherProcess(db)))
		assert.Empty(t, propertiesOf(t, db), "any row would be in the way of a restore")
		require.NoError(t, first(t.Context(), db))
		assert.Subset(t, propertiesOf(t, db), []string{"id", "id is unused", "backfill"}, name)
	}
}

func TestRolledBackIDIsMadeAgain(t *testing.T) {
	db := memory.New()
	for _, end := range []error{errors.New("out of stock"), nil} {
		require.Equal(t, end, db.InTx(t.Context(), func(ctx context.Context, tx *memory.Tx) error {
			require.NoError(t, errors.Join(recordOne(ctx, tx), sendOne(ctx, tx)))
			return end
		}))
	}
	assert.Contains(t, propertiesOf(t, db), "id")
}

func TestServerMakesTheIDBesideTheCallersTransaction(t *testing.T) {
	own, callers := memory.New(), memory.New() // two databases show where each row goes
	server := engine.New(engine.DriverOf(own.Store), engine.Options{BusyTimeout: time.Minute, Remote: true})
	tx, _ := engine.Join(server, engine.DriverOf(callers.Store), nil)
	require.NoError(t, sendOne(t.Context(), tx))
	require.NoError(t, claimMessages(t.Context(), tx))
	assert.Equal(t, []string{"backfill", "id"}, propertiesOf(t, own))
	assert.Empty(t, propertiesOf(t, callers))
}

func TestStoreThatHasLostItsIDRefusesToClaim(t *testing.T) {
	for name, work := range map[string][2]func(context.Context, store.Backend) error{
		"job": {recordOne, claimDefinedJobs}, "message": {sendOne, claimMessages},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, db, enqueue, claim := t.Context(), memory.New(), work[0], work[1]
			require.NoError(t, errors.Join(enqueue(ctx, db), claim(ctx, db)))
			require.NotContains(t, propertiesOf(t, db), "id is unused")
			requireRefusal := func() {
				err := claim(ctx, anotherProcess(db))
				require.ErrorAs(t, err, new(*store.UnusableError))
				assert.Regexp(t, "restore.*template", err)
				violations, err := storeadmin.Verify(ctx, db.Store, nil)
				require.NoError(t, err)
				assert.Len(t, violations, 1)
				require.NoError(t, enqueue(ctx, anotherProcess(db)))
			}

			damage(t, db, "store", map[string]any{"name": "backfill"}, map[string]any{"name": "id is unused"})
			requireRefusal()
			damage(t, db, "store", map[string]any{"name": "id is unused"}, nil)
			require.NoError(t, claim(ctx, anotherProcess(db)))
			damage(t, db, "store", map[string]any{"name": "id"}, nil)
			requireRefusal()
			require.ErrorContains(t, engine.Initialise(ctx, anotherProcess(db)), "template")
			assert.NotContains(t, propertiesOf(t, db), "id")
		})
	}
}

// It would otherwise give its id to the work of a failed restore, or to all copies of a template.
func TestRunningProcessWritesNoIDIntoAStoreThatHasSentWork(t *testing.T) {
	ctx, db := t.Context(), memory.New()
	require.NoError(t, errors.Join(recordOne(ctx, db), claimDefinedJobs(ctx, db), sendOne(ctx, db)))
	damage(t, db, "store", map[string]any{"name": "id"}, nil)
	err := claimMessages(ctx, db)
	require.ErrorAs(t, err, new(*store.UnusableError))
	assert.Regexp(t, "restore.*template.*test has emptied", err)
	assert.NotContains(t, propertiesOf(t, db), "id")
}

func TestStoreFromBeforeJobsHadKeysGetsAnID(t *testing.T) {
	s := newJobShop(t)
	s.record(tenant(0), jobs(2, occurrence.Record{Trigger: "a"}))
	s.complete(s.claim(tenant(0), 1)) // without definitions, like release 0.2
	damage(t, s.base, "store", map[string]any{"name": "id"}, nil)
	s = s.on(s.meter)
	require.NoError(t, engine.Initialise(t.Context(), s.Store))
	assert.Contains(t, propertiesOf(t, s.base), "id")
	assert.Len(t, s.claim(tenant(0), 1), 1)
}
