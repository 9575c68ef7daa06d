//go:build unix

package upgrade

import (
	"bytes"
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

// mongoVersion is the current schema version on MongoDB.
const mongoVersion = releasedMongoVersion + 1

// A later release changes the schema so that this one can't use it, and does so while this process runs. The process learns it from
// every request, and writes nothing.
func TestRunningProcessLearnsThatTheSchemaIsTooNew(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	processes.OnEachServer(t, func(t *testing.T, db processes.Database, at processes.Place) {
		prepareWork(t, db)
		w := worker{T: t, db: db, name: "w"}
		require.True(t, w.write("b", "earlier"))
		// The first lease deletes the mark of an unused id, and MongoDB's validator stops no deletion.
		claim := occurrence.ClaimOccurrences{Scope: workPlace.Scope(), Worker: "w", Lease: time.Hour}
		_, err := db.ClaimOccurrences(t.Context(), claim)
		require.NoError(t, err)
		require.True(t, w.write("a", "first"))
		export := func() string {
			var b bytes.Buffer
			require.NoError(t, storeadmin.Export(t.Context(), processes.EngineOf(db), &b))
			return b.String()
		}
		before := export()
		lockOut := rename
		if at.Kind == "mongo" {
			lockOut = refuseWrites
		}
		lockOut(t, db, at, true)
		known := map[string]int{"sqlite": len(sqlite.Migrations()), "postgres": len(postgres.Migrations()), "mongo": mongoVersion}[at.Kind]
		for name, request := range requests(db) {
			err := request(t.Context())
			if at.Kind == "mongo" && name == "load" {
				assert.NoError(t, err, "a validator stops no read")
				continue
			}
			var found *store.SchemaVersionError
			if assert.ErrorAs(t, err, &found, name) {
				assert.Equal(t, store.SchemaVersionError{Found: known + 1, Oldest: known + 1, Known: known}, *found, name)
				assert.ErrorIs(t, err, countersign.ErrRetryable, name)
			}
		}
		lockOut(t, db, at, false)
		assert.Equal(t, before, export(), "something was written")
		for name, request := range requests(db) {
			require.NoError(t, request(t.Context()), name)
		}
	})
}

// rename adds "_next" to the names of all tables and a version that needs a newer library, as a later release would, or takes both away.
func rename(t *testing.T, db processes.Database, at processes.Place, isNext bool) {
	prefix, renamed, versions := sqlite.DefaultPrefix, sqlite.DefaultPrefix, sqlite.DefaultPrefix+"schema"
	if at.Kind == "postgres" {
		prefix, renamed, versions = at.Name+".", "", at.Name+".schema_versions"
	}
	from, to := "", "_next"
	statements := fmt.Sprintf("INSERT INTO %[1]s SELECT version + 1, version + 1, applied_at FROM %[1]s ORDER BY version DESC LIMIT 1;\n", versions)
	if !isNext {
		from, to = to, from
		statements = fmt.Sprintf("DELETE FROM %[1]s WHERE version = (SELECT max(version) FROM %[1]s);\n", versions)
	}
	for _, table := range engine.Tables() {
		statements += fmt.Sprintf("ALTER TABLE %s%s RENAME TO %s%s;\n", prefix, table.Name+from, renamed, table.Name+to)
	}
	var err error
	switch db := db.(type) {
	case *sqlite.Store:
		_, err = db.DB().ExecContext(t.Context(), "BEGIN IMMEDIATE;"+statements+"COMMIT")
	case *postgres.Store:
		_, err = db.Pool().Exec(t.Context(), statements)
	}
	require.NoError(t, err)
}

// refuseWrites is rename for MongoDB, where a process would create a renamed collection again. It sets validators that no document passes.
func refuseWrites(t *testing.T, db processes.Database, _ processes.Place, isNext bool) {
	database := db.(*mongo.Store).Database()
	versions := database.Collection(mongo.DefaultPrefix + "schema")
	next := bson.M{"_id": int64(mongoVersion + 1), "oldest_library": int64(mongoVersion + 1)}
	validator := bson.M{}
	var err error
	if isNext {
		validator["layout"] = "next"
		_, err = versions.InsertOne(t.Context(), next)
	} else {
		_, err = versions.DeleteOne(t.Context(), next)
	}
	require.NoError(t, err)
	for _, name := range []string{"rows", "events"} {
		require.NoError(t, database.RunCommand(t.Context(), bson.D{{Key: "collMod", Value: mongo.DefaultPrefix + name}, {Key: "validator", Value: validator}}).Err())
	}
}

// requests returns requests of all kinds, with different ways to the database.
func requests(db processes.Database) map[string]func(context.Context) error {
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	commit := durable.Commit{Owner: "a", ExpectedPosition: 1, Inbox: durable.Inbox{ID: "second"}, State: durable.Append(payload)}
	event := eventlog.AppendEvents{Sequence: eventlog.Log(workPlace), Events: []eventlog.Event{{Type: "done", Source: "s", Content: []byte("1")}}}
	job := occurrence.RecordOccurrences{Scope: workPlace.Scope(), Records: []occurrence.Record{{Trigger: "job", IdempotencyID: "second", Payload: []byte("1")}}}
	return map[string]func(context.Context) error{
		"load": func(ctx context.Context) error {
			_, err := db.LoadOwner(ctx, durable.LoadOwner{Owner: "a"})
			return err
		},
		"commit": func(ctx context.Context) error {
			_, err := db.CommitOwner(ctx, commit)
			return err
		},
		"append": func(ctx context.Context) error {
			_, err := db.AppendEvents(ctx, event)
			return err
		},
		"record": func(ctx context.Context) error {
			recorded, err := db.RecordOccurrences(ctx, job)
			if err == nil {
				err = recorded[0].Err
			}
			return err
		},
		"claim a job": func(ctx context.Context) error {
			_, err := db.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: workPlace.Scope(), Worker: "w"})
			return err
		},
		"claim effects": func(ctx context.Context) error {
			_, err := db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r"})
			return err
		},
		"admit": func(ctx context.Context) error {
			_, err := db.AdmitDelivery(ctx, ack.AdmitDelivery{Key: "k", Delivery: "d", Fingerprints: []ack.Fingerprint{{}}, Terms: ack.Terms{Effect: ack.Reproducible, Lease: 1}})
			return err
		},
		"handle a message": func(ctx context.Context) error {
			return store.Atomically(ctx, db, func(ctx context.Context, tx store.Backend) error {
				key := once.Key{Handler: "h", ID: "m"}
				found, err := tx.(once.Tx).LockMessage(ctx, key)
				if found != nil || err != nil {
					return err
				}
				return tx.(once.Tx).RecordAnswer(ctx, once.Record{Key: key, Answer: []byte("1")})
			})
		},
	}
}
