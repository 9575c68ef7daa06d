package sqlsweep

import (
	"context"
	"crypto/rand"
	"database/sql"
	"flag"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/countersign/countersign/examples/sqlstore"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/storetest"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var runs = flag.Int("sweep.runs", 5, "how often a mutant of Postgres is tried at most")

// onPostgres gives each case a schema of its own.
func onPostgres(t *testing.T) func(*mutant) storetest.Harness {
	server, err := url.Parse(serverenv.Postgres.Address(t))
	require.NoError(t, err)
	admin, err := sql.Open("pgx", server.String())
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, admin.Close()) })
	return func(m *mutant) storetest.Harness {
		return storetest.Harness{Lacks: lackedFeatures, New: func(c storetest.T) storetest.Opener {
			schema := "sweep_" + strings.ToLower(rand.Text())
			_, err := admin.ExecContext(t.Context(), "CREATE SCHEMA "+schema)
			assert.NoError(t, err)
			c.Cleanup(func() { _, _ = admin.ExecContext(t.Context(), "DROP SCHEMA "+schema+" CASCADE") })
			address, options := *server, server.Query()
			options.Set("search_path", schema)
			address.RawQuery = options.Encode()
			return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
				db := sql.OpenDB(connector{stdlib.GetDefaultDriver(), address.String(), m})
				db.SetMaxIdleConns(10)
				return sqlstore.New(ctx, db, sqlstore.Postgres, o.Clock)
			}
		}}
	}
}

// lockMutants drop the lock of each method that takes one, and the snapshot of each method that reads more than once.
func lockMutants(uses []use) (all []mutant) {
	const lock = " FOR UPDATE"
	for _, u := range uses {
		if strings.Contains(u.text, lock) {
			rewrite := func(text string) string { return strings.Replace(text, lock, "", 1) }
			name := u.method + ": drop the lock of " + tablePattern.FindStringSubmatch(u.text)[1]
			all = append(all, mutant{name: name, target: u.statement, method: u.method, rewrite: rewrite})
		}
	}
	for _, method := range []string{"LoadOwner", "ReadHistory", "ReadPending", "ReadOccurrence", "ReadEvents", "ReadTail"} {
		all = append(all, mutant{name: method + ": drop the snapshot", method: method, lacksSnapshot: true})
	}
	return all
}

// casesOfKeysAndRelays can find a dropped key or lock, although they are not in the group concurrency.
var casesOfKeysAndRelays = regexp.MustCompile(`each_part_of_a_key|are_kept_apart|one_relay_at_a_time`)

// These mutants need a race, so a harmful one gets several runs to be found.
func TestDroppedLocksAndKeysAreFound(t *testing.T) {
	tier.Thorough(t)
	harness := onPostgres(t)
	isChosen := regexp.MustCompile(*onlyCases)
	s := newSurvey(t, harness, func(c storetest.Case) bool {
		return (c.Group == "concurrency" || casesOfKeysAndRelays.MatchString(c.Name)) && isChosen.MatchString(c.String())
	})
	all := append(lockMutants(s.uses()), keyMutants(s.ddl)...)
	checkSurvivorsExist(t, postgresSurvivors, all)
	for _, m := range all {
		t.Run(m.name, func(t *testing.T) {
			cases := s.cases
			if m.schema != nil { // without its key, an upsert always fails, and the cases of races would retry it for minutes
				cases = likeliestFirst(cases, m)
			}
			if reason := reasonFor(postgresSurvivors, m); reason != "" {
				finder, failure := find(t, cases, m, harness(&m))
				require.Empty(t, finder, "a mutant that is listed as harmless is found:\n%s", failure)
				t.Logf("survives: %s", reason)
				return
			}
			for run := 1; run <= *runs; run++ {
				if finder, _ := find(t, cases, m, harness(&m)); finder != "" {
					t.Logf("found by %s in run %d", finder, run)
					return
				}
			}
			t.Errorf("no case has found the mutant in %d runs", *runs)
		})
	}
	t.Logf("%d mutants", len(all))
}
