//go:build unix

package conversion

import (
	"context"
	"fmt"
	"net/url"
	"os/exec"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/serverenv"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/release/conversion/testdata/scenario"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

func TestWorkGoesOnAfterTheConversion(t *testing.T) {
	t.Parallel()
	onEachBackend(t, func(t *testing.T, at processes.Place) {
		ctx := t.Context()
		written := askOld(t, at, "fill")
		fingerprint := askOld(t, at, "fingerprint")
		requireUnconverted(t, at)
		db := openWhole(t, at, written)

		history := scenario.Must(db.LoadOwner(ctx, durable.LoadOwner{Owner: "long"})).History
		assert.Equal(t, fingerprint, scenario.Must(proof.FingerprintHistory("long", history, history[0].Payload)).Digest().String())
		for n := range uint64(4) {
			assert.True(t, scenario.Must(db.CommitOwner(ctx, scenario.Message("order", n))).Duplicate)
		}
		assert.True(t, scenario.Must(db.RecordEffect(ctx, scenario.Effect(scenario.Shop, "refused"))).AlreadyRecorded)
		assert.False(t, scenario.Must(db.RegisterConstraints(ctx, scenario.Constraint("email", true))).Changed)
		for _, sequence := range []eventlog.Sequence{scenario.Shop, scenario.Outdated} {
			_, err := db.AppendEvents(ctx, scenario.Register(sequence, "rival", "ANN@example.com"))
			assert.ErrorAs(t, err, new(*eventlog.ViolationsError), sequence.Name)
		}
		var listed []string
		for _, moved := range scenario.Must(db.ReadEvents(ctx, eventlog.ReadEvents{Sequence: projection.Feed()})).Events {
			listed = append(listed, moved.Source)
		}
		assert.ElementsMatch(t, []string{"order", "long", "zähler"}, listed)

		published := publish(t, db, scenario.LongHistory+3)
		assert.Equal(t, []string{"effect-1", "effect-3"}, published["order"])
		assert.Equal(t, []string{"effect-0"}, published["zähler"])
		assert.Len(t, published["long"], scenario.LongHistory)
		requireVerified(t, db)
	})
}

// publish runs a relay until it has published so many effects, and returns their ids by owner.
func publish(t *testing.T, db scenario.Database, count int) map[string][]string {
	ctx, cancel := context.WithTimeout(t.Context(), processes.Patience)
	defer cancel()
	var mu sync.Mutex
	published := map[string][]string{}
	publisher := relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
		mu.Lock()
		defer mu.Unlock()
		published[p.Owner] = append(published[p.Owner], p.Effect.ID)
		count--
		if count == 0 {
			cancel()
		}
		return nil
	})
	require.ErrorIs(t, relay.New(db, publisher, relay.Options{}).Run(ctx), context.Canceled)
	return published
}

// requireUnconverted opens a store in the way that changes no tables.
func requireUnconverted(t *testing.T, at processes.Place) {
	t.Helper()
	var err error
	switch at.Kind {
	case "sqlite":
		_, err = sqlite.OpenReadOnly(t.Context(), at.Name, &sqlite.Options{Prefix: scenario.Prefix})
	case "postgres":
		_, err = postgres.New(t.Context(), connectPostgres(t, func(*pgxpool.Config) {}), &postgres.Options{Schema: at.Name})
	default:
		_, err = mongo.New(t.Context(), connectMongo(t, options.Client()), &mongo.Options{Database: at.Name, Prefix: scenario.Prefix})
	}
	require.ErrorAs(t, err, new(*store.SchemaVersionError))
	require.ErrorContains(t, err, "72a88a7")
	require.Equal(t, countersign.ErrRetryable, countersign.KindOf(err))
}

func TestOldProcessesCannotWrite(t *testing.T) {
	t.Parallel()
	onEachBackend(t, func(t *testing.T, at processes.Place) {
		running := startOld(t, at)
		written := running.ask(t, "fill")
		if at.Kind == "sqlite" {
			_, err := sqlite.Open(t.Context(), at.Name, &sqlite.Options{Prefix: scenario.Prefix, BusyTimeout: time.Second})
			require.ErrorAs(t, err, new(*store.UnusableError))
			require.ErrorContains(t, err, "countersign migrate")
			require.Equal(t, written, running.ask(t, "read"))
			running.kill()
			openWhole(t, at, written)
		} else {
			running.ask(t, "commit until it fails")
			busy := scenario.Must(openWhole(t, at, written).LoadOwner(t.Context(), durable.LoadOwner{Owner: "busy"}))
			assert.Equal(t, running.ask(t, "count commits"), fmt.Sprint(busy.Position))
			assert.Equal(t, "[]", running.ask(t, "write"))
		}
		assert.NotEqual(t, "open", startOld(t, at).opened)
		db := openWhole(t, at, written)
		for kind, err := range scenario.TryWrites(t.Context(), db) {
			assert.NoError(t, err, "the current release: %s", kind)
		}
		requireVerified(t, db)
	})
}

// Nothing in a SQLite file can stop this process. docs/run/upgrading.md says to stop it.
func TestOldProcessWithoutConnectionsWritesValidRecords(t *testing.T) {
	t.Parallel()
	at := newPlace(t, "sqlite")
	running := startOld(t, at)
	written := running.ask(t, "fill")
	running.ask(t, "disconnect")
	openWhole(t, at, written)

	db := openWhole(t, at, running.ask(t, "append"))
	for _, sequence := range []eventlog.Sequence{scenario.Shop, scenario.Outdated} {
		_, err := db.AppendEvents(t.Context(), scenario.Register(sequence, "rival", "DI@example.com"))
		assert.ErrorAs(t, err, new(*eventlog.ViolationsError), sequence.Name)
	}
	assert.Equal(t, "[append drop drop in a transaction fence index new sequence]", running.ask(t, "write"))
	requireVerified(t, db)
}

func output(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return string(out)
}

func TestCommandConverts(t *testing.T) {
	t.Parallel()
	onEachBackend(t, func(t *testing.T, at processes.Place) {
		written := askOld(t, at, "fill")
		where := []string{"-tables", scenario.Prefix, at.Name}
		switch at.Kind {
		case "postgres":
			where = []string{"-tables", at.Name, serverenv.Postgres.Address(t)}
		case "mongo":
			uri := scenario.Must(url.Parse(serverenv.Mongo.Address(t)))
			uri.Path = at.Name
			where[2] = uri.String()
		}
		run := func(args ...string) string { return output(t, command(t, "countersign", append(args, where...)...)) }
		assert.Contains(t, run("migrate", "-dry-run"), "72a88a7")
		requireUnconverted(t, at)
		assert.Contains(t, run("migrate"), "converted")
		assert.Contains(t, run("migrate"), "up to date")
		run("verify")
		openWhole(t, at, written)
	})
}

func TestFileOfTheOldQuickstart(t *testing.T) {
	t.Parallel()
	at := newPlace(t, "sqlite")
	output(t, command(t, "quickstart", "-store", at.Name))
	db := scenario.Must(at.Open(t.Context()))
	defer func() { require.NoError(t, db.Close()) }()
	requireVerified(t, db)
	shop := scenario.Must(db.LoadOwner(t.Context(), durable.LoadOwner{Owner: "shop"}))
	require.NotEmpty(t, shop.History)
	assert.Len(t, shop.Inbox, len(shop.History))
	assert.Len(t, shop.Outbox, len(shop.History))

	out, err := command(t, "quickstart", "-serve", "again", "-store", at.Name).CombinedOutput()
	require.Error(t, err)
	assert.Contains(t, string(out), "schema")
}
