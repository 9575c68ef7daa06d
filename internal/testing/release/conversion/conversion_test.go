//go:build unix

package conversion

import (
	"context"
	"net/url"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release/conversion/testdata/scenario"
	"github.com/countersign/countersign/internal/testing/serverenv"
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

// fingerprintOfLong is what 72a88a7 computes for the history of the owner "long".
const fingerprintOfLong = "6a33c5d55a5cd8af36538b8404f57412d01ede87595a2a94e209fc83c79b3730"

func TestWorkGoesOnAfterTheConversion(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	onEachBackend(t, func(t *testing.T, at processes.Place) {
		ctx := t.Context()
		written := fill(t, at)
		requireReleaseAnswers(t, at, "fingerprint", fingerprintOfLong)
		requireUnconverted(t, at)
		db := openWhole(t, at, written)

		history := scenario.Must(db.LoadOwner(ctx, durable.LoadOwner{Owner: "long"})).History
		assert.Equal(t, fingerprintOfLong, scenario.Must(proof.FingerprintHistory("long", history, history[0].Payload)).Digest().String())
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
		client := connectMongo(t, options.Client().SetMonitor(mongo.Monitor(nil)))
		_, err = mongo.New(t.Context(), client, &mongo.Options{Database: at.Name, Prefix: scenario.Prefix})
	}
	require.ErrorAs(t, err, new(*store.SchemaVersionError))
	require.ErrorContains(t, err, "72a88a7")
	require.Equal(t, countersign.ErrRetryable, countersign.KindOf(err))
}

func output(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return string(out)
}

func TestCommandConverts(t *testing.T) {
	tier.Thorough(t) // it builds the CLI
	t.Parallel()
	cli := filepath.Join(t.TempDir(), "countersign")
	build := sync.OnceValues(exec.CommandContext(t.Context(), "go", "build", "-ldflags=-s", "-o", cli, "../../../../cmd/countersign").CombinedOutput)
	onEachBackend(t, func(t *testing.T, at processes.Place) {
		written := fill(t, at)
		out, err := build()
		require.NoError(t, err, "%s", out)
		where := []string{"-tables", scenario.Prefix, at.Name}
		switch at.Kind {
		case "postgres":
			where = []string{"-tables", at.Name, serverenv.Postgres.Address(t)}
		case "mongo":
			uri := scenario.Must(url.Parse(serverenv.Mongo.Address(t)))
			uri.Path = at.Name
			where[2] = uri.String()
		}
		run := func(args ...string) string {
			return output(t, exec.CommandContext(t.Context(), cli, append(args, where...)...))
		}
		assert.Contains(t, run("migrate", "-dry-run"), "72a88a7")
		requireUnconverted(t, at)
		assert.Contains(t, run("migrate"), "converted")
		assert.Contains(t, run("migrate"), "up to date")
		run("verify")
		openWhole(t, at, written)
	})
}
