package sqlstore_test

import (
	"bufio"
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/examples/sqlstore"
	"github.com/countersign/countersign/relay"
)

// onBoth runs a test on an empty database of each kind. driver is the name for [sql.Open].
func onBoth(t *testing.T, test func(t *testing.T, driver, address string)) {
	t.Run("SQLite", func(t *testing.T) { test(t, "sqlite", newFile(t)) })
	t.Run("Postgres", func(t *testing.T) { test(t, "pgx", onPostgres(t)(t)) })
}

// commitEffects creates an owner, with a commit for each effect.
func commitEffects(t *testing.T, db *sqlstore.Store, owner string, ids ...string) {
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	for i, id := range ids {
		_, err := db.CommitOwner(t.Context(), durable.Commit{
			Owner: owner, Create: true, ExpectedPosition: uint64(i), Inbox: durable.Inbox{ID: id},
			State: durable.Append(payload), Effects: []durable.Intent{{ID: id, Payload: payload}},
		})
		require.NoError(t, err)
	}
}

// relayVariable tells a copy of the test's program the address of its database.
const relayVariable = "SQLSTORE_TEST_RELAY_ADDRESS"

// TestRelayProcess is the process that [TestKilledRelayLosesNoEffect] kills. It prints each publication, and hangs in
// the second one. It has room for only one owner, so it can't take the effects that are meant for its parent.
func TestRelayProcess(t *testing.T) {
	address := os.Getenv(relayVariable)
	if address == "" {
		t.Skip("TestKilledRelayLosesNoEffect runs it in another process")
	}
	publish := relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error {
		fmt.Println(p.Effect.ID, p.ID)
		if p.Effect.ID == "2" {
			<-ctx.Done()
		}
		return ctx.Err()
	})
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute) // in case its parent has died
	defer cancel()
	options := relay.Options{Concurrency: 1, Lease: relay.MaxLease, Timeout: time.Hour}
	t.Error(relay.New(open(t, address), publish, options).Run(ctx))
}

// An aheadClock is so far ahead that each lease of another process has expired.
type aheadClock struct{}

func (aheadClock) Now() time.Time { return time.Now().Add(2 * relay.MaxLease) }

// publishUntil runs a relay until it has published the effect with the id last, and returns its publications.
func publishUntil(t *testing.T, db *sqlstore.Store, last string) (all []relay.Publication) {
	ctx, stop := context.WithTimeout(t.Context(), 2*time.Minute)
	defer stop()
	publish := relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
		all = append(all, p)
		if p.Effect.ID == last {
			stop()
		}
		return nil
	})
	options := relay.Options{Concurrency: 1, Logger: slog.New(slog.DiscardHandler)}
	require.ErrorIs(t, relay.New(db, publish, options).Run(ctx), context.Canceled)
	return all
}

func TestKilledRelayLosesNoEffect(t *testing.T) {
	onBoth(t, func(t *testing.T, _, address string) {
		db := open(t, address)
		commitEffects(t, db, "ann", "1", "2", "3")
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestRelayProcess$")
		child.Env = append(os.Environ(), relayVariable+"="+address)
		output, err := child.StdoutPipe()
		require.NoError(t, err)
		require.NoError(t, child.Start())
		ids := map[string]string{} // of the child's publications, by effect
		for lines := bufio.NewScanner(output); ids["2"] == "" && lines.Scan(); {
			effect, id, _ := strings.Cut(lines.Text(), " ")
			ids[effect] = id
		}
		require.Len(t, ids, 2)

		commitEffects(t, db, "bob", "other")
		assert.Len(t, publishUntil(t, db, "other"), 1, "the other process holds ann")
		require.NoError(t, child.Process.Kill())
		require.Error(t, child.Wait())

		later, err := sqlstore.Open(t.Context(), address, aheadClock{})
		require.NoError(t, err)
		defer later.Close()
		var effects []string
		for _, p := range publishUntil(t, later, "3") {
			effects = append(effects, p.Effect.ID)
			if id, wasPublished := ids[p.Effect.ID]; wasPublished {
				assert.True(t, p.Repeated, p.Effect.ID)
				assert.Equal(t, id, p.ID)
			}
		}
		assert.Equal(t, []string{"1", "2", "3"}, effects)
		pending, err := db.ReadPending(t.Context(), durable.ReadPending{Owner: "ann"})
		require.NoError(t, err)
		assert.Empty(t, pending)
	})
}

// documentedStatement returns the statement in the doc comment of SettleEffects that begins with a word.
func documentedStatement(t *testing.T, word string) string {
	source, err := os.ReadFile("relay.go")
	require.NoError(t, err)
	_, rest, isFound := strings.Cut(string(source), "//\t"+word)
	require.True(t, isFound)
	line, _, _ := strings.Cut(rest, "\n")
	return word + line
}

func TestDocumentedStatementsListAndRetryAParkedEffect(t *testing.T) {
	onBoth(t, func(t *testing.T, driver, address string) {
		db := open(t, address)
		commitEffects(t, db, "ann", "mail")
		claim := relay.ClaimEffects{Relay: "r", AttemptLimit: 1}
		claimed, err := db.ClaimEffects(t.Context(), claim)
		require.NoError(t, err)
		require.Len(t, claimed, 1)
		_, err = db.SettleEffects(t.Context(), relay.SettleEffects{Lease: claimed[0].Lease, Failed: "mail", Error: "no route", Park: true})
		require.NoError(t, err)

		operator, err := sql.Open(driver, address)
		require.NoError(t, err)
		defer operator.Close()
		var owner, effect, reason string
		list := func() error {
			return operator.QueryRowContext(t.Context(), documentedStatement(t, "SELECT")).Scan(&owner, &effect, &reason)
		}
		require.NoError(t, list())
		assert.Equal(t, []string{"ann", "mail", "no route"}, []string{owner, effect, reason})
		_, err = operator.ExecContext(t.Context(), documentedStatement(t, "DELETE"), owner, effect)
		require.NoError(t, err)
		assert.ErrorIs(t, list(), sql.ErrNoRows)

		claimed, err = db.ClaimEffects(t.Context(), claim)
		require.NoError(t, err)
		require.Len(t, claimed, 1, "the effect must get new attempts")
		assert.Equal(t, 1, claimed[0].Publications[0].Attempt)
		assert.True(t, claimed[0].Publications[0].Repeated)
	})
}
