package differential

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// On a server, NewTxObserver and NewTx leave the save of their progress to the commit. These tests break each condition
// of that commit.

// takeOver gives an observer a new fence.
func takeOver(t *testing.T, db *store.Database, key eventlog.ObserverKey) {
	held, err := db.ReadObserver(t.Context(), key)
	assert.NoError(t, err)
	assert.NoError(t, errorOf(db.ClaimObserver(t.Context(), eventlog.ClaimObserver{Key: key, Holder: held.Holder})))
}

// loseEvents takes a log back to its first event, as the failover to a standby that lags behind does.
func loseEvents(t *testing.T, db *store.Database, log eventlog.Sequence) {
	tables := map[string]*driver.Table{}
	for _, table := range engine.Tables() {
		tables[table.Name] = table
	}
	sequences := tables["sequences"]
	next := slices.IndexFunc(sequences.Columns, func(c driver.Column) bool { return c.Name == "next" })
	s := port.Of(db).Engine().(engine.Store)
	var key any
	for row, err := range engine.Rows(t.Context(), s, sequences) {
		assert.NoError(t, err)
		if slices.Contains(row, any(log.Namespace.Name)) {
			key = row[0]
		}
	}
	assert.NoError(t, engine.DriverOf(s).Transact(t.Context(), func(ctx context.Context, tx driver.Tx) error {
		shorten := &driver.Change{Kind: driver.Update, Table: sequences, Set: []int{next}}
		remove := &driver.Change{Kind: driver.Delete, Table: tables["events"]}
		return tx.Write(ctx, driver.Write{Change: shorten, Rows: driver.Rows{Width: 2, Values: []any{key, int64(1)}}},
			driver.Write{Change: remove, Rows: driver.Rows{Width: 2, Values: []any{key, int64(1)}}})
	}))
}

func TestEventOfAnOvertakenObserverIsNotCommitted(t *testing.T) {
	onEachBackendOfAny(t, func(t *testing.T, db *store.Database) {
		ctx := t.Context()
		require.NoError(t, errorOf(peer.Worker{DB: db}.Do(ctx, peer.Prepare)))
		for _, name := range []string{"undisturbed", "takeover", "restore"} {
			log := eventlog.Log(countersign.Namespace{EventStore: peer.EventStore, Name: name})
			event := eventlog.Event{Type: "done", Source: name, Content: []byte(`{"position":1}`)}
			require.NoError(t, errorOf(db.AppendEvents(ctx, eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{event, event}})))
			key := eventlog.ObserverKey{Sequence: log, Name: "rows"}
			interrupted := &interruptedDatabase{Database: db}
			calls := 0
			observer, err := eventlog.NewTxObserver(interrupted, func(ctx context.Context, tx store.Tx, d eventlog.Delivery) error {
				if calls++; calls == 1 {
					interrupted.before = map[string]func(){
						"takeover": func() { takeOver(t, db, key) },
						"restore":  func() { loseEvents(t, db, log) },
					}[name]
				}
				return peer.WriteRows(ctx, tx, name, []durable.Record{{Position: d.Number + 1}})
			}, eventlog.ObserverOptions{Name: key.Name, Sequence: log, Logger: slog.New(slog.DiscardHandler)})
			require.NoError(t, err)
			err = observer.CatchUp(ctx)
			committed := 1
			switch name {
			case "undisturbed":
				require.NoError(t, err)
				committed = 2
			case "takeover":
				assert.ErrorAs(t, err, new(*eventlog.StaleObserverError))
			case "restore":
				assert.ErrorAs(t, err, new(*eventlog.AheadError))
			}
			assert.Equal(t, 2, calls, "%s: the handler gets each event once", name)
			assert.Equal(t, committed, countPagedRows(t, db)[name], name)
			state, err := db.ReadObserver(ctx, key)
			require.NoError(t, err)
			assert.EqualValues(t, committed, state.Next, name)
		}
	})
}

func TestOwnerOfAnOvertakenProjectionIsNotCommitted(t *testing.T) {
	const owners = 18
	onEachBackendOfAny(t, func(t *testing.T, db *store.Database) {
		ctx := t.Context()
		require.NoError(t, errorOf(peer.Worker{DB: db}.Do(ctx, peer.Prepare)))
		depositToEach(t, db, "", owners, "1")
		interrupted := &interruptedDatabase{Database: db, before: func() { takeOver(t, db, projection.Key("rows")) }}
		calls := map[string]int{}
		var during func(owner string)
		rows := projection.NewTx(interrupted, "rows", func(ctx context.Context, tx store.Tx, owner string, records []durable.Record) error {
			calls[owner]++
			if during != nil {
				during(owner)
			}
			return peer.WriteRows(ctx, tx, owner, records)
		}, projection.Options{Logger: slog.New(slog.DiscardHandler)})
		require.Error(t, rows.CatchUp(ctx))
		assert.Empty(t, countPagedRows(t, db))
		for owner, count := range calls {
			assert.Equal(t, 1, count, "a runner that has lost its fence gets %s again", owner)
		}

		// A rival saves one checkpoint that is new, and then one that exists, while the function has their owners.
		isEmbedded := strings.HasSuffix(t.Name(), "memory") || strings.HasSuffix(t.Name(), "sqlite")
		want := map[string]int{}
		for position := uint64(1); position <= 2 && !isEmbedded; position++ {
			for n := range owners {
				want[fmt.Sprint(n)]++
			}
			overtaken := fmt.Sprint(position)
			during = func(owner string) {
				if owner == overtaken {
					during = nil
					save := projection.SaveCheckpoint{Projection: "rows", Owner: owner, From: position - 1}
					save.Checkpoint.Through = position
					assert.NoError(t, db.SaveCheckpoint(ctx, save))
					assert.NoError(t, peer.WriteRows(ctx, db, owner, []durable.Record{{Position: position}}))
				}
			}
			clear(calls)
			require.NoError(t, rows.CatchUp(ctx))
			assert.Equal(t, want, countPagedRows(t, db))
			assert.Len(t, calls, owners)
			for owner, count := range calls {
				assert.Equal(t, 1, count, owner)
			}
			depositToEach(t, db, "", owners, fmt.Sprint(position+1))
		}
	})
}
