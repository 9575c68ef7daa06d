//go:build unix

package conversion

import (
	"context"
	"encoding/json"
	"maps"
	"strings"
	"testing"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release/conversion/testdata/scenario"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

func TestSQLiteKeepsTheUsersObjects(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	ctx := t.Context()
	at := newPlace(t, "sqlite")
	written := fill(t, at)
	handle := connectSQLite(t, at)
	second := scenario.Must(handle.Conn(ctx))
	scenario.Must(second.ExecContext(ctx, "CREATE TABLE app_notes (owner TEXT REFERENCES app_owners (owner_id) ON DELETE CASCADE)"))
	scenario.Must(handle.ExecContext(ctx, `INSERT INTO app_notes VALUES ('order');
		CREATE VIEW noted AS SELECT owner_id FROM app_owners JOIN app_notes ON owner = owner_id;
		CREATE TRIGGER note AFTER INSERT ON app_owners BEGIN INSERT INTO app_notes VALUES (new.owner_id); END;
		CREATE TABLE app_jobs (id TEXT)`))
	require.NoError(t, second.Close()) // the pool has two idle connections now

	require.ErrorContains(t, sqlite.Migrate(ctx, handle, &sqlite.Options{Prefix: scenario.Prefix}), "app_jobs")
	requireReleaseAnswers(t, at, "read", written)
	scenario.Must(handle.ExecContext(ctx, "DROP TABLE app_jobs"))
	require.NoError(t, sqlite.Migrate(ctx, handle, &sqlite.Options{Prefix: scenario.Prefix}))

	scenario.Must(openWhole(t, at, written).CreateOwner(ctx, durable.CreateOwner{Owner: "new", Mode: durable.Snapshot}))
	var noted int
	require.NoError(t, handle.QueryRowContext(ctx, "SELECT count(*) FROM noted").Scan(&noted))
	assert.Equal(t, 2, noted)
	_, err := handle.ExecContext(ctx, "INSERT INTO app_notes VALUES ('nobody')")
	assert.ErrorContains(t, err, "FOREIGN KEY")
}

func TestPostgresKeepsTheUsersObjectsAndPrivileges(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	for _, converter := range []string{"superuser", "owner"} {
		t.Run(converter, func(t *testing.T) {
			ctx := context.Background()
			at := newPlace(t, "postgres")
			written := fill(t, at)
			named := strings.NewReplacer("{s}", at.Name).Replace
			admin := connectPostgres(t, func(c *pgxpool.Config) { c.ConnConfig.RuntimeParams["search_path"] = at.Name })
			scenario.Must(admin.Exec(ctx, named(`CREATE ROLE {s}_owner; CREATE ROLE {s}_app; CREATE ROLE {s}_reader;
				GRANT SELECT, INSERT ON ALL TABLES IN SCHEMA {s} TO {s}_app;
				GRANT SELECT ON owners TO {s}_reader;
				CREATE TABLE notes (owner text REFERENCES owners (owner_id) ON DELETE CASCADE);
				INSERT INTO notes VALUES ('order');
				CREATE INDEX mine ON owners (fence);
				CREATE VIEW noted WITH (security_barrier) AS SELECT owner_id FROM owners JOIN notes ON owner = owner_id;
				CREATE VIEW in_the_way AS SELECT event_type FROM events;
				CREATE MATERIALIZED VIEW frozen AS SELECT owner_id FROM owners;
				CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO {s}.notes VALUES (new.owner_id); RETURN new; END';
				CREATE TRIGGER note AFTER INSERT ON owners FOR EACH ROW EXECUTE FUNCTION note();
				CREATE TRIGGER on_replica AFTER INSERT ON owners FOR EACH ROW EXECUTE FUNCTION note();
				CREATE TRIGGER turned_off AFTER INSERT ON owners FOR EACH ROW EXECUTE FUNCTION note();
				ALTER TABLE owners ENABLE ALWAYS TRIGGER note, ENABLE REPLICA TRIGGER on_replica, DISABLE TRIGGER turned_off;
				ALTER SCHEMA {s} OWNER TO {s}_owner;
				DO $$ DECLARE t regclass; BEGIN
					FOR t IN SELECT oid FROM pg_class WHERE relnamespace = '{s}'::regnamespace AND relkind IN ('r', 'v') LOOP
						EXECUTE format('ALTER TABLE %s OWNER TO {s}_owner', t);
					END LOOP;
				END $$`)))
			t.Cleanup(func() {
				scenario.Must(admin.Exec(ctx, named("DROP SCHEMA {s} CASCADE; DROP ROLE {s}_owner, {s}_app, {s}_reader")))
			})
			pool := admin
			if converter == "owner" {
				pool = connectPostgres(t, func(c *pgxpool.Config) {
					c.ConnConfig.RuntimeParams["role"] = named("{s}_owner")
					c.ConnConfig.DefaultQueryExecMode = pgx.QueryExecModeSimpleProtocol
				})
			}
			for _, obstacle := range []struct{ kind, name string }{{"VIEW", "in_the_way"}, {"MATERIALIZED VIEW", "frozen"}} {
				err := postgres.Migrate(ctx, pool, &postgres.Options{Schema: at.Name})
				require.ErrorAs(t, err, new(*store.UnusableError))
				require.ErrorContains(t, err, obstacle.name)
				scenario.Must(admin.Exec(ctx, "DROP "+obstacle.kind+" "+obstacle.name))
			}
			require.NoError(t, postgres.Migrate(ctx, pool, &postgres.Options{Schema: at.Name}))

			scenario.Must(openWhole(t, at, written).CreateOwner(ctx, durable.CreateOwner{Owner: "new", Mode: durable.Snapshot}))
			for _, condition := range []string{
				"count(*) = 2 FROM noted",
				"string_agg(tgenabled::text, '' ORDER BY tgname) = 'ARD' FROM pg_trigger WHERE tgrelid = 'owners'::regclass AND NOT tgisinternal",
				"to_regclass('mine') IS NOT NULL",
				"count(*) = 1 FROM pg_constraint WHERE confrelid = 'owners'::regclass",
				"bool_and(tableowner = '{s}_owner') FROM pg_tables WHERE schemaname = '{s}'",
				"has_table_privilege('{s}_app', 'timers', 'INSERT')",
				"has_table_privilege('{s}_reader', 'owners', 'SELECT')",
				"NOT has_table_privilege('{s}_reader', 'subject_keys', 'SELECT')",
			} {
				var holds bool
				require.NoError(t, admin.QueryRow(ctx, named("SELECT "+condition)).Scan(&holds))
				assert.True(t, holds, condition)
			}
		})
	}
}

func TestMongoLeavesOutWhatWasDropped(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	ctx := t.Context()
	at := newPlace(t, "mongo")
	written := decode(t, []byte(fill(t, at))).(map[string]any)
	database := connectMongo(t, options.Client()).Database(at.Name)
	// An interrupted drop has replaced the heads with notes.
	heads := bson.M{"_id": bson.Regex{Pattern: `^\w+\x00shop\x00dropped`}}
	log := database.Collection("app_log")
	var notes []bson.M
	require.NoError(t, scenario.Must(log.Find(ctx, heads)).All(ctx, &notes))
	scenario.Must(log.DeleteMany(ctx, heads))
	for _, note := range notes {
		note["_id"] = "leftover\x00" + note["_id"].(string)
		note["kind"] = "leftover"
	}
	scenario.Must(log.InsertMany(ctx, notes))

	maps.DeleteFunc(written, func(name string, _ any) bool { return strings.Contains(name, " 2") }) // those of scenario.Dropped
	db := openWhole(t, at, string(scenario.Must(json.Marshal(written))))
	assert.Empty(t, scenario.Must(db.ReadEvents(ctx, eventlog.ReadEvents{Sequence: scenario.Dropped})).Events)
	assert.Zero(t, scenario.Must(database.Collection("app_owners").CountDocuments(ctx, bson.M{})))
	assert.Zero(t, scenario.Must(log.CountDocuments(ctx, bson.M{"kind": bson.M{"$ne": "namespace"}})))
	assert.EqualValues(t, 3, scenario.Must(database.Collection("app_events").CountDocuments(ctx, bson.M{"content": bson.M{"$exists": true}})))
	assert.False(t, scenario.Must(db.RecordEffect(ctx, scenario.Effect(scenario.Dropped, "no events"))).AlreadyRecorded)
}

func TestMongoFindsDamageBeforeItClosesTheStore(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	ctx := t.Context()
	at := newPlace(t, "mongo")
	written := fill(t, at)
	owners := connectMongo(t, options.Client()).Database(at.Name).Collection("app_owners")
	damaged := bson.M{"_id": "zebra\x00unknown\x00"}
	scenario.Must(owners.InsertOne(ctx, damaged))

	_, err := scenario.Open(ctx, at.Kind, at.Name)
	require.ErrorAs(t, err, new(*store.UnusableError))
	require.ErrorContains(t, err, "zebra")
	requireReleaseAnswers(t, at, "read", written)

	scenario.Must(owners.DeleteOne(ctx, damaged))
	openWhole(t, at, written)
}

func TestMongoWithRecordsOfBothFormats(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	ctx := t.Context()
	at := newPlace(t, "mongo")
	written := fill(t, at)
	other := newPlace(t, "mongo")
	later := scenario.Must(scenario.Open(ctx, other.Kind, other.Name))
	for _, owner := range []string{"later", "order"} {
		scenario.Must(later.CreateOwner(ctx, durable.CreateOwner{Owner: owner, Mode: durable.EventHistory, Fence: 7}))
	}
	scenario.Must(later.CommitOwner(ctx, scenario.Message("later", 0)))
	require.NoError(t, later.Close())
	client := connectMongo(t, options.Client())
	for _, name := range []string{"app_rows", "app_events"} {
		var documents []bson.D
		require.NoError(t, scenario.Must(client.Database(other.Name).Collection(name).Find(ctx, bson.M{})).All(ctx, &documents))
		scenario.Must(client.Database(at.Name).Collection(name).InsertMany(ctx, documents))
	}
	backfill := bson.M{"_id": bson.M{"$regex": `^store\x00backfill`}} // release 1c69713 has had none
	require.EqualValues(t, 1, scenario.Must(client.Database(at.Name).Collection("app_rows").DeleteOne(ctx, backfill)).DeletedCount)

	_, err := scenario.Open(ctx, at.Kind, at.Name)
	require.ErrorAs(t, err, new(*store.UnusableError))
	require.ErrorContains(t, err, "order")
	requireReleaseAnswers(t, at, "read", written)

	scenario.Must(client.Database(at.Name).Collection("app_events").DeleteOne(ctx, bson.M{"owner_id": "order"}))
	assert.True(t, scenario.Must(openWhole(t, at, written).CommitOwner(ctx, scenario.Message("later", 0))).Duplicate)
}
