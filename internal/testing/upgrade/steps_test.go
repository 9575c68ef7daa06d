//go:build unix

package upgrade

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/release"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

// steps returns a line for each step of the schemas: the database, the step, and the SHA-256 of its statements.
func steps() (all []string) {
	for _, s := range sqlite.Migrations() {
		all = append(all, fmt.Sprintf("sqlite %d_%s %x", s.Version, s.Name, sha256.Sum256([]byte(s.SQL))))
	}
	for _, s := range postgres.Migrations() {
		all = append(all, fmt.Sprintf("postgres %d_%s %x", s.Version, s.Name, sha256.Sum256([]byte(s.SQL))))
	}
	return all
}

func countSteps(t *testing.T, version, kind string) (n int) {
	for line := range strings.Lines(string(fixture(t, version, stepsFile))) {
		if strings.HasPrefix(line, kind+" ") {
			n++
		}
	}
	return n
}

// releasedMongoVersion is the schema version of the newest release on MongoDB.
const releasedMongoVersion = 6

// fencedOut is the last release that a migration shuts out.
const fencedOut = release.Thirteenth

// A store can shut out a release only if that knows fewer steps than its successor.
func TestEachReleaseAddsAStep(t *testing.T) {
	t.Parallel()
	const advice = `add a step: see "Change the schema" in MAINTAINING.md`
	newest := release.Newest.Short()
	assert.Greater(t, len(sqlite.Migrations()), countSteps(t, newest, "sqlite"), advice)
	assert.Greater(t, len(postgres.Migrations()), countSteps(t, newest, "postgres"), advice)

	db, err := newPlace(t, "mongo").Open(t.Context())
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	versions := db.(*mongo.Store).Database().Collection(mongo.DefaultPrefix + "schema")
	assert.NoError(t, versions.FindOne(t.Context(), bson.M{"_id": releasedMongoVersion + 1}).Err(), advice)
}

// A migrated store demands more steps than [fencedOut] has, and no more than the newest release has.
func TestMigrationSetsTheFloor(t *testing.T) {
	onSQLite, onPostgres := sqlite.Migrations(), postgres.Migrations()
	for kind, floor := range map[string]int{
		"sqlite": onSQLite[len(onSQLite)-1].OldestLibrary, "postgres": onPostgres[len(onPostgres)-1].OldestLibrary,
	} {
		assert.Greater(t, floor, countSteps(t, fencedOut.Short(), kind), kind)
		assert.LessOrEqual(t, floor, countSteps(t, release.Newest.Short(), kind),
			"a release must run alongside the one before it, as docs/reference/stability.md promises")
	}
}

// Databases have run the steps of a release, and never run them again.
func TestReleasedStepsDoNotChange(t *testing.T) {
	now := steps()
	for _, version := range releases(t) {
		for line := range strings.Lines(string(fixture(t, version, stepsFile))) {
			step := line[:strings.LastIndex(line, " ")]
			assert.Contains(t, now, strings.TrimSpace(line), `step %[1]q of the schema was released in %[2]s, and has changed since.
Databases have run it and will not run it again, so they would never get your change.
Restore its file in migrations, and its number in oldestLibrary, as they are in that release. Put your change into a new step: see "Change the schema" in MAINTAINING.md.`, step, version)
		}
	}
}
