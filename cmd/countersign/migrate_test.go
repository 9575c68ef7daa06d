package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/ops/command"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

// assertMismatch checks that each way to open or migrate a database names all its problems.
func assertMismatch(t *testing.T, database, tables string, problems ...string) {
	t.Helper()
	var messages []string
	for _, a := range []command.Access{command.Read, command.Create} {
		_, err := openForTest(t, database, tables, a)
		require.ErrorAs(t, err, new(*store.UnusableError))
		messages = append(messages, err.Error())
		code, out, errs := runCommand(t, "", "migrate", fmt.Sprint("-dry-run=", a == command.Read), "-tables", tables, database)
		assert.Equal(t, exitError, code)
		assert.Empty(t, out)
		messages = append(messages, errs)
	}
	for _, message := range messages {
		for _, problem := range problems {
			assert.Contains(t, message, problem)
		}
	}
}

func TestSQLiteMustMatchItsVersion(t *testing.T) {
	file := migratedFile(t)
	execSQLite(t, file, `
		ALTER TABLE countersign_owners ADD note TEXT;
		CREATE INDEX mine ON countersign_owners (lower(note)) WHERE note <> '';
		CREATE TABLE countersign_later (id);
		DROP VIEW countersign_operator_acts;
		DROP INDEX countersign_owners_moved;
		create index countersign_owners_moved on countersign_owners("moved", "owner_key") where ("moved" is not null);
		INSERT INTO countersign_schema VALUES (99, 1, 0)`)
	require.Contains(t, succeed(t, "migrate", file), "up to date")

	execSQLite(t, file, `
		DROP TABLE countersign_checkpoints;
		DROP TABLE countersign_store; CREATE TABLE countersign_store (name BLOB);
		DROP INDEX countersign_events_type; CREATE INDEX renamed ON countersign_events (sequence_key, type, number);
		DROP INDEX countersign_owners_id; CREATE UNIQUE INDEX countersign_owners_id ON countersign_owners (owner_id COLLATE NOCASE);
		DROP INDEX countersign_claims_value; CREATE INDEX countersign_claims_value ON countersign_claims (sequence_key, index_key, value_key);
		DROP INDEX countersign_queues_scope; CREATE UNIQUE INDEX countersign_queues_scope ON countersign_queues (namespace);
		DROP INDEX countersign_owners_moved; CREATE INDEX countersign_owners_moved ON countersign_owners (moved, owner_key) WHERE moved > 7;
		PRAGMA journal_mode = DELETE`)
	assertMismatch(t, file, "",
		"the table countersign_checkpoints is missing",
		"the column value of countersign_store is missing",
		"the column name of countersign_store has the type BLOB, not TEXT",
		"the primary key of countersign_store (name) is missing",
		"the index countersign_events_type on countersign_events (sequence_key, type, number) is missing",
		"has the columns (owner_id COLLATE NOCASE)",
		"value_key) is not unique",
		"has the columns (namespace)",
		"WHERE moved IS NOT NULL has another WHERE clause")
}

func TestPostgresMustMatchItsVersion(t *testing.T) {
	schema, pool := newSchema(t)
	dsn := serverenv.Postgres.Address(t)
	succeed(t, "migrate", "-tables", schema, dsn)
	execPostgres(t, pool, `
		ALTER TABLE owners ADD note text;
		CREATE INDEX mine ON owners (lower(note)) WHERE note <> '';
		CREATE TABLE later ();
		DROP VIEW operator_acts;
		DROP INDEX events_type; CREATE INDEX renamed ON events (sequence_key, type, number) INCLUDE (source);
		INSERT INTO schema_versions VALUES (99, 1)`)
	maintenance, err := pool.Begin(t.Context())
	require.NoError(t, err)
	defer maintenance.Rollback(t.Context())
	_, err = maintenance.Exec(t.Context(), "LOCK TABLE events")
	require.NoError(t, err)
	require.Contains(t, succeed(t, "migrate", "-tables", schema, dsn), "up to date")
	require.NoError(t, maintenance.Rollback(t.Context()))

	execPostgres(t, pool, `
		DROP TABLE checkpoints CASCADE;
		DROP TABLE store; CREATE TABLE store (name varchar(9) COLLATE "C" PRIMARY KEY DEFERRABLE);
		DROP INDEX renamed;
		DROP INDEX owners_id; CREATE UNIQUE INDEX owners_id ON owners (owner_id COLLATE "default");
		DROP INDEX claims_value; CREATE INDEX claims_value ON claims (sequence_key, index_key, value_key);
		DROP INDEX sequences_name; CREATE UNIQUE INDEX sequences_name ON sequences (event_store, namespace, name) WHERE next > 7;
		DROP INDEX queues_scope; INSERT INTO queues VALUES (1, 'a', 0, 'b'), (2, 'a', 0, 'b')`)
	_, err = pool.Exec(t.Context(), "CREATE UNIQUE INDEX CONCURRENTLY queues_scope ON queues (event_store, application, namespace)")
	require.Error(t, err)
	assertMismatch(t, dsn, schema,
		"the table "+schema+".checkpoints is missing",
		"the column value of "+schema+".store is missing",
		"has the type character varying(9), not text",
		"the primary key of "+schema+".store (name) is missing",
		"the index events_type on "+schema+".events (sequence_key, type, number) is missing",
		"has the columns (owner_id COLLATE default)",
		"value_key) is not unique",
		"name) has another WHERE clause",
		"namespace) is invalid")
}

func TestMongoMustMatchItsVersion(t *testing.T) {
	uri := serverenv.Mongo.Address(t)
	prefix := fmt.Sprintf("migrate_%x_", rand.Uint64())
	db, err := mongo.Open(t.Context(), uri, &mongo.Options{Prefix: prefix})
	require.NoError(t, err)
	t.Cleanup(func() {
		for _, name := range []string{"rows", "events", "schema"} {
			assert.NoError(t, db.Database().Collection(prefix+name).Drop(context.Background()))
		}
		assert.NoError(t, db.Close())
	})
	replaceIndexes := func(collection string, indexes ...bson.M) {
		require.NoError(t, db.Database().Collection(prefix+collection).Indexes().DropAll(t.Context()))
		create := bson.D{{Key: "createIndexes", Value: prefix + collection}, {Key: "indexes", Value: indexes}}
		require.NoError(t, db.Database().RunCommand(t.Context(), create).Err())
	}
	mine := bson.M{"name": "mine", "key": bson.M{"note": "hashed"}, "sparse": 1}
	replaceIndexes("rows", mine, bson.M{"name": "renamed", "key": bson.M{"x0": 1.0}, "unique": 1.0, "sparse": true})
	require.Contains(t, succeed(t, "migrate", "-tables", prefix, uri), "up to date")

	replaceIndexes("rows", mine)
	replaceIndexes("events",
		bson.M{"name": "x0", "key": bson.M{"x0": 1}, "sparse": true},
		bson.M{"name": "x1", "key": bson.M{"x1": 1}, "unique": true},
		bson.M{"name": "x2", "key": bson.M{"x2": 1}, "unique": true, "partialFilterExpression": bson.M{"note": 1}},
		bson.M{"name": "x3", "key": bson.M{"x3": 1}, "unique": true, "sparse": true, "collation": bson.M{"locale": "en"}},
		bson.M{"name": "x4", "key": bson.M{"x4": 1}, "unique": true, "sparse": true, "hidden": true})
	assertMismatch(t, uri, prefix, "{x0: 1} of "+prefix+"rows is missing", "is not unique", "is not sparse", "has a filter", "has a collation", "is hidden")
}
