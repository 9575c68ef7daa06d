//go:build unix

package upgrade

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/harness/tour"
	"github.com/countersign/countersign/internal/testing/release"
	"github.com/countersign/countersign/internal/testing/release/stored"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	driver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// newRelease is set by make prepare-release.
var newRelease = flag.String("release", "", "write the fixtures of this release, named by its commit")

// Each release has a folder with these files, which are made by TestPrepareRelease and never change after the release.
// The folder is named after the commit, except for that of 1c69713.
const (
	stepsFile    = "steps.txt"        // a hash of each step of the schemas
	contentFile  = "content.json"     // what the release has read from its SQLite file; see contentFileOf
	exportFile   = "export.jsonl.gz"  // the records of that file, as countersign export writes them
	sqliteFile   = "sqlite.db.gz"     // the file
	postgresFile = "postgres.copy.gz" // the rows as COPY writes them, as in a dump of pg_dump
	mongoFile    = "mongo.bson.gz"    // the documents and the indexes
	shardedFile  = "sharded.bson.gz"  // the same of a store with the sharded layout
)

// folderOf1c69713 has no sharded store, and nothing of [filling.secondPart].
const folderOf1c69713 = "0.1.0"

// sharded is the name of the store with the sharded layout. Each other store is named after its kind of database.
const sharded = "sharded"

func storesOf(version string) []string {
	if version == folderOf1c69713 {
		return []string{"sqlite", "postgres", "mongo"}
	}
	return []string{"sqlite", "postgres", "mongo", sharded}
}

// contentFileOf names the file with what a release has read from one of its stores. The stores of 1c69713 are all the same. Later
// ones differ in the keys of calls, which depend on the store's random id.
func contentFileOf(version, name string) string {
	if version == folderOf1c69713 || name == "sqlite" {
		return contentFile
	}
	return name + "." + contentFile + ".gz"
}

// A recordedContent is the content of a store at a time.
type recordedContent struct {
	Now     time.Time `json:"now"`
	Content content   `json:"content"`
}

// encode writes each record in a line of its own, so that people can compare files.
func (c recordedContent) encode(t *testing.T) []byte {
	b := fmt.Appendf(nil, "{\"now\": %q, \"content\": {\n", c.Now.Format(time.RFC3339Nano))
	for i, name := range slices.Sorted(maps.Keys(c.Content)) {
		value, err := json.Marshal(c.Content[name])
		require.NoError(t, err)
		if i > 0 {
			b = append(b, ",\n"...)
		}
		b = fmt.Appendf(b, "%q: %s", name, value)
	}
	return append(b, "\n}}\n"...)
}

// sampledStores has the stores that CI opens, by their folders. Each format has one. The oldest release, whose stores
// take all steps, the last one before the fence, and the newest one have all kinds of databases.
var sampledStores = map[string][]string{
	folderOf1c69713:        processes.Kinds,
	release.Third.Short():  {"sqlite"},
	release.Fourth.Short(): {"postgres"},
	release.Fifth.Short():  {"mongo"},
	release.Sixth.Short():  {"sqlite"},
	release.Eighth.Short(): {"sqlite"}, // the last that stores a pause for each kind of flows
	fencedOut.Short():      storesOf(fencedOut.Short()),
	release.Newest.Short(): processes.Kinds,
}

// newPlace returns a place without a database, which is dropped in the end.
func newPlace(t *testing.T, kind string) processes.Place {
	at := processes.Place{Kind: kind, Name: fmt.Sprintf("upgrade_%x", rand.Uint64())}
	switch kind {
	case "sqlite":
		at.Name = filepath.Join(t.TempDir(), "test.db")
	case "postgres":
		serverenv.Postgres.Address(t)
		t.Cleanup(func() {
			db, err := at.Open(context.Background())
			require.NoError(t, err)
			_, err = db.(*postgres.Store).Pool().Exec(context.Background(), "DROP SCHEMA "+at.Name+" CASCADE")
			require.NoError(t, err)
			require.NoError(t, db.Close())
		})
	default:
		serverenv.Mongo.Address(t)
		t.Cleanup(func() {
			db, err := at.Open(context.Background())
			require.NoError(t, err)
			require.NoError(t, db.(*mongo.Store).Database().Drop(context.Background()))
			require.NoError(t, db.Close())
		})
	}
	return at
}

// use opens a store whose time is that of the clock, and which encrypts personal data with keys that it has itself.
func use(t *testing.T, at processes.Place, clock *manualClock, f func(db processes.Database)) {
	t.Helper()
	open := func(keys countersign.KeyStore) (db processes.Database) {
		var err error
		switch at.Kind {
		case "sqlite":
			db, err = sqlite.Open(t.Context(), at.Name, &sqlite.Options{Clock: clock, Keys: keys, Telemetry: tracing{}, BusyTimeout: time.Minute})
		case "postgres":
			db, err = postgres.Open(t.Context(), serverenv.Postgres.Address(t), &postgres.Options{Schema: at.Name, Clock: clock, Keys: keys, Telemetry: tracing{}})
		default:
			db, err = mongo.Open(t.Context(), serverenv.Mongo.Address(t), &mongo.Options{Database: at.Name, Clock: clock, Keys: keys, Telemetry: tracing{}, BusyTimeout: time.Minute})
		}
		require.NoError(t, err)
		return db
	}
	keys := open(nil) // it migrates the store, so it needs the clock too
	defer func() { require.NoError(t, keys.Close()) }()
	db := open(keys.(countersign.KeyStore))
	defer func() { require.NoError(t, db.Close()) }()
	f(db)
}

// TestEveryColumnHasAValue finds what fill leaves out, so that the fixtures have records of all kinds.
func TestEveryColumnHasAValue(t *testing.T) {
	clock := newClock(time.Date(2026, 12, 22, 9, 0, 0, 0, time.UTC))
	use(t, newPlace(t, "sqlite"), clock, func(db processes.Database) {
		fill(t, db, clock)
		for _, table := range engine.Tables() {
			hasValue := make([]bool, len(table.Columns))
			for row, err := range engine.Rows(t.Context(), processes.EngineOf(db), table) {
				require.NoError(t, err)
				for i, v := range row {
					hasValue[i] = hasValue[i] || v != nil
				}
			}
			for i, c := range table.Columns {
				isRetired := table.Name == "observers" && (c.Name == "paging_fence" || c.Name == "paging_from")
				assert.True(t, hasValue[i] || isRetired, "%s.%s has no value in any row: add one to fill", table.Name, c.Name)
			}
		}
	})
}

// TestPrepareRelease writes the files of a release: see MAINTAINING.md.
func TestPrepareRelease(t *testing.T) {
	if *newRelease == "" {
		t.Skip("make prepare-release runs it")
	}
	require.NotEmpty(t, os.Getenv("COUNTERSIGN_TEST_CLUSTERS"), "the sharded store needs testservers -clusters")
	dir := filepath.Join("testdata", *newRelease)
	require.NoDirExists(t, dir, "the files of a release never change")
	require.NoError(t, os.MkdirAll(dir, 0o755)) //nolint:gosec // as git does
	write := func(name string, data []byte) {
		if strings.HasSuffix(name, ".gz") {
			var b bytes.Buffer
			z, _ := gzip.NewWriterLevel(&b, gzip.BestCompression) // the level is valid
			_, err := z.Write(data)
			require.NoError(t, err)
			require.NoError(t, z.Close())
			data = b.Bytes()
		}
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), data, 0o644)) //nolint:gosec // as git does
	}
	for _, name := range storesOf(*newRelease) {
		clock := newClock(time.Date(2026, 12, 22, 9, 0, 0, 0, time.UTC))
		var at processes.Place
		if name == sharded {
			at = fillOnShards(t, clock)
		} else {
			at = newPlace(t, name)
			use(t, at, clock, func(db processes.Database) { fill(t, db, clock) })
		}
		switch name {
		case "sqlite":
			file, err := os.ReadFile(at.Name)
			require.NoError(t, err)
			write(sqliteFile, file)
			use(t, at, clock, func(db processes.Database) { write(exportFile, exportOf(t, processes.EngineOf(db))) })
		case "postgres":
			write(postgresFile, dumpPostgres(t, at))
		case "mongo":
			write(mongoFile, dumpMongo(t, at))
		case sharded:
			write(shardedFile, dumpMongo(t, at))
		}
		use(t, at, clock, func(db processes.Database) { // which has no key in memory
			checkRecords(t, db)
			write(contentFileOf(*newRelease, name), recordedContent{clock.Now(), read(t, db)}.encode(t))
		})
	}
	write(stepsFile, []byte(strings.Join(steps(), "\n")+"\n"))
}

// fillOnShards fills a store on two shards, and converts it halfway through. For the rest of the test, that cluster is the MongoDB.
func fillOnShards(t *testing.T, clock *manualClock) processes.Place {
	t.Setenv("COUNTERSIGN_TEST_MONGO_URI", clusters.StartSharded(t).URI())
	at := processes.Place{Kind: "mongo", Name: sharded}
	use(t, at, clock, func(db processes.Database) {
		newFilling(t, db, clock).firstPart()
		require.NoError(t, mongo.Shard(t.Context(), db.(*mongo.Store).Client(), &mongo.Options{Database: at.Name}, nil))
	})
	use(t, at, clock, func(db processes.Database) { newFilling(t, db, clock).secondPart() })
	return at
}

func exportOf(t *testing.T, s engine.Store) []byte {
	var export bytes.Buffer
	require.NoError(t, storeadmin.Export(t.Context(), s, &export))
	return export.Bytes()
}

// releases returns the folders of the releases.
func releases(t *testing.T) []string {
	entries, err := os.ReadDir("testdata")
	require.NoError(t, err)
	var all []string
	for _, e := range entries {
		all = append(all, e.Name())
	}
	return all
}

func fixture(t *testing.T, version, name string) []byte {
	return stored.ReadFile(t, filepath.Join("testdata", version, name))
}

// restore returns a place with a store as a release has left it.
func restore(t *testing.T, version, name string) processes.Place {
	at := newPlace(t, strings.Replace(name, sharded, "mongo", 1))
	switch name {
	case "sqlite":
		require.NoError(t, os.WriteFile(at.Name, fixture(t, version, sqliteFile), 0o600))
	case "postgres":
		restorePostgres(t, at, fixture(t, version, postgresFile), countSteps(t, version, name))
	case "mongo":
		restoreMongo(t, at, fixture(t, version, mongoFile))
	case sharded: // the layout needs no router
		restoreMongo(t, at, fixture(t, version, shardedFile))
	}
	return at
}

func contentOf(t *testing.T, version, name string) (written recordedContent) {
	require.NoError(t, json.Unmarshal(fixture(t, version, contentFileOf(version, name)), &written))
	if version == folderOf1c69713 {
		written.addOverdueTimer()
	}
	if version == release.Eighth.Short() {
		written.addLatestRefusals()
	}
	return written
}

// The store of each release is migrated, has the same content, and can be written to.
func TestStoresOfReleases(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	for _, version := range releases(t) {
		for _, name := range storesOf(version) {
			t.Run(version+"/"+name, func(t *testing.T) {
				if !slices.Contains(sampledStores[version], name) {
					tier.Thorough(t)
				}
				at := restore(t, version, name)
				checkStore(t, version, at, contentOf(t, version, name))
				if name == "mongo" {
					assertSameIndexes(t, at)
				}
			})
		}
	}
}

// checkStore compares a store with what its release has read, and finishes the work that the release has left.
func checkStore(t *testing.T, version string, at processes.Place, written recordedContent) {
	hasOrders := written.withoutStops()
	use(t, at, newClock(written.Now), func(db processes.Database) {
		checkRecords(t, db)
		found, err := json.Marshal(read(t, db))
		require.NoError(t, err)
		var all any
		require.NoError(t, json.Unmarshal(found, &all))
		assert.Empty(t, missing("", map[string]any(written.Content), all))
	})
	clock := newClock(time.Now())
	use(t, at, clock, func(db processes.Database) {
		if hasOrders {
			settleOrders(t, db)
		}
		if version != folderOf1c69713 {
			finishShopJobs(t, db, clock)
			finishOutbox(t, db)
		}
		if version != folderOf1c69713 && version != release.Third.Short() {
			finishFlows(t, db, clock)
		}
		if !slices.Contains([]string{folderOf1c69713, release.Third.Short(), release.Fourth.Short()}, version) {
			finishLimitedJobs(t, db)
		}
		if !slices.Contains([]string{folderOf1c69713, release.Third.Short(), release.Fourth.Short(), release.Fifth.Short()}, version) {
			eraseDataSubject(t, db)
		}
		goOn(t, db)
		if isSince(version, release.Fourteenth) {
			finishHeldKey(t, db)
			repeatUndatedMessage(t, db)
		}
		checkRecords(t, db)
	})
	if version != folderOf1c69713 && !tier.IsThorough() { // the tour needs all tables, and the oldest store has had the most steps
		return
	}
	db, err := at.Open(t.Context())
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	tour.Take(t, db)
	checkRecords(t, db)
}

// isSince reports whether a folder is that of a release or of a later one.
func isSince(version string, first release.Commit) bool {
	all := release.All()
	return slices.ContainsFunc(all[:slices.Index(all, first)+1], func(c release.Commit) bool { return c.Short() == version })
}

// addOverdueTimer adds what release 1c69713 had stored, and left out of its backlog.
func (c recordedContent) addOverdueTimer() {
	const name = "backlog of effects"
	timer := map[string]any{"Kind": "mail", "Owners": 1.0, "Since": "2026-12-22T12:00:00Z"}
	c.Content[name] = append(c.Content[name].([]any), timer)
}

// addLatestRefusals adds what release 0.8 has stored, and left out of its recorded content.
func (c recordedContent) addLatestRefusals() {
	c.Content[latestRefusals] = []any{
		map[string]any{"consumer": "payment", "refusal": "malformed", "at": "2026-12-22T12:00:00Z"},
		map[string]any{"consumer": "payment", "refusal": "conflict", "at": "2026-12-22T12:00:00Z"},
	}
}

// missing returns what was written and is not read. Later versions can have more fields.
func missing(at string, written, found any) (all []string) {
	switch written := written.(type) {
	case map[string]any:
		if found, ok := found.(map[string]any); ok {
			for name, value := range written {
				all = append(all, missing(at+"/"+name, value, found[name])...)
			}
			return all
		}
	case []any:
		if found, ok := found.([]any); ok && len(found) == len(written) {
			for i, value := range written {
				all = append(all, missing(fmt.Sprint(at, "/", i), value, found[i])...)
			}
			return all
		}
	}
	if reflect.DeepEqual(written, found) || isEmpty(written) && isEmpty(found) {
		return nil
	}
	return []string{fmt.Sprintf("%s: written %v, read %v", at, written, found)}
}

// isEmpty reports whether a value is null or an empty text: no bytes are one or the other.
func isEmpty(value any) bool { return value == nil || value == "" }

// dumpPostgres returns COPY statements, each with its rows and an end, like pg_dump.
func dumpPostgres(t *testing.T, at processes.Place) []byte {
	opened, err := at.Open(t.Context())
	require.NoError(t, err)
	defer func() { require.NoError(t, opened.Close()) }()
	rows, err := opened.(*postgres.Store).Pool().Query(t.Context(), `SELECT c.relname, string_agg(a.attname, ', ' ORDER BY a.attnum)
		FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
		WHERE c.relnamespace = $1::regnamespace AND c.relkind = 'r' AND c.relname <> 'schema_versions' GROUP BY 1 ORDER BY 1`, at.Name)
	require.NoError(t, err)
	var b bytes.Buffer
	conn, err := opened.(*postgres.Store).Pool().Acquire(t.Context())
	require.NoError(t, err)
	defer conn.Release()
	for rows.Next() {
		var table, columns string
		require.NoError(t, rows.Scan(&table, &columns))
		fmt.Fprintf(&b, "COPY %s (%s) FROM stdin;\n", table, columns)
		_, err := conn.Conn().PgConn().CopyTo(t.Context(), &b, fmt.Sprintf("COPY (SELECT %s FROM %s.%s ORDER BY 1, 2) TO STDOUT", columns, at.Name, table))
		require.NoError(t, err)
		b.WriteString("\\.\n")
	}
	require.NoError(t, rows.Err())
	return b.Bytes()
}

// restorePostgres runs the first steps of the schema, as the release has done, and copies the rows back.
func restorePostgres(t *testing.T, at processes.Place, dump []byte, steps int) {
	connected, err := pgx.Connect(t.Context(), serverenv.Postgres.Address(t))
	require.NoError(t, err)
	defer func() { require.NoError(t, connected.Close(context.Background())) }()
	conn := connected.PgConn()
	all, err := postgres.MigrationsInSchema(at.Name)
	require.NoError(t, err)
	for _, step := range all[:steps] {
		_, err := conn.Exec(t.Context(), step.SQL).ReadAll()
		require.NoError(t, err)
	}
	lines := bufio.NewReader(bytes.NewReader(dump))
	for {
		header, err := lines.ReadString('\n')
		if errors.Is(err, io.EOF) {
			return
		}
		require.NoError(t, err)
		var data bytes.Buffer
		for line := ""; line != "\\.\n"; {
			data.WriteString(line)
			line, err = lines.ReadString('\n')
			require.NoError(t, err)
		}
		_, err = conn.CopyFrom(t.Context(), &data, strings.Replace(header, "COPY ", "COPY "+at.Name+".", 1))
		require.NoError(t, err)
	}
}

func readMongo(t *testing.T, at processes.Place) stored.MongoDump {
	opened, err := at.Open(t.Context())
	require.NoError(t, err)
	defer func() { require.NoError(t, opened.Close()) }()
	return stored.DumpMongo(t, opened.(*mongo.Store).Database())
}

func dumpMongo(t *testing.T, at processes.Place) []byte {
	data, err := bson.Marshal(readMongo(t, at))
	require.NoError(t, err)
	return data
}

func restoreMongo(t *testing.T, at processes.Place, data []byte) {
	client, err := driver.Connect(options.Client().ApplyURI(serverenv.Mongo.Address(t)))
	require.NoError(t, err)
	defer func() { require.NoError(t, client.Disconnect(context.Background())) }()
	stored.RestoreMongo(t, client.Database(at.Name), data)
}

// assertSameIndexes compares a migrated database with a new one. The steps of MongoDB are functions, so there are no hashes of them.
func assertSameIndexes(t *testing.T, at processes.Place) {
	indexes := func(at processes.Place) map[string][]bson.D {
		all := map[string][]bson.D{}
		for _, c := range readMongo(t, at).Collections {
			name := strings.TrimSuffix(c.Name, "_8") // a moved collection follows its fence, and replaces it here
			all[name] = c.Indexes
		}
		return all
	}
	assert.Equal(t, indexes(newPlace(t, at.Kind)), indexes(at), "a migrated database has not the indexes of a new one: has a released step changed?")
}
