package differential

import (
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/sqlitetemplate"
	"github.com/countersign/countersign/internal/testing/harness/reuse"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The data of a person can't be read after the key was destroyed, and everything else stays.
func TestPersonalDataIsErased(t *testing.T) {
	t.Parallel()
	medium := memory.NewMedium()
	onEachStore(t, "memory", func(keys countersign.KeyStore) (store.Backend, engine.Store) {
		db := memory.OpenWith(medium, &memory.Options{Keys: keys})
		return db, db.Store
	})
	file := sqlitetemplate.NewFile(t)
	onEachStore(t, "sqlite", func(keys countersign.KeyStore) (store.Backend, engine.Store) {
		db, err := sqlite.Open(t.Context(), file, &sqlite.Options{Keys: keys})
		require.NoError(t, err)
		t.Cleanup(func() { _ = db.Close() })
		return db, db.Store
	})
	dsn := reuse.PostgresAddress(t)
	onEachStore(t, "postgres", func(keys countersign.KeyStore) (store.Backend, engine.Store) {
		db, err := postgres.Open(t.Context(), dsn, &postgres.Options{Keys: keys})
		require.NoError(t, err)
		t.Cleanup(func() { _ = db.Close() })
		return db, db.Store
	})
	uri, database := reuse.MongoDatabase(t)
	onEachStore(t, "mongo", func(keys countersign.KeyStore) (store.Backend, engine.Store) {
		db, err := mongo.Open(t.Context(), uri, &mongo.Options{Database: database, Keys: keys})
		require.NoError(t, err)
		t.Cleanup(func() { _ = db.Close() })
		return db, db.Store
	})
}

func uniqueMail(ignoreCase bool) eventlog.Constraint {
	return eventlog.Constraint{Name: "mail", Kind: eventlog.UniqueValue, IgnoreCase: ignoreCase, Covers: []eventlog.Covered{{Type: "signed-up", Properties: []string{"mail"}}}}
}

func onEachStore(t *testing.T, name string, open func(keys countersign.KeyStore) (store.Backend, engine.Store)) {
	t.Run(name, func(t *testing.T) {
		ctx, keys := t.Context(), memory.New()
		db, raw := open(keys)
		log := eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "eu"})
		_, err := db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "signed-up", Schema: []byte(`{"type":"object","required":["mail"]}`)}}})
		require.NoError(t, err)
		_, err = db.RegisterConstraints(ctx, eventlog.RegisterConstraints{EventStore: "shop", Constraints: []eventlog.Constraint{uniqueMail(false)}})
		require.NoError(t, err)
		event := func(source, mail string) eventlog.Event {
			return eventlog.Event{Type: "signed-up", Source: source, Subject: source, Content: []byte(`{"mail":"` + mail + `"}`)}
		}
		req := receipt.AppendWithReceipt{AppendEvents: eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{event("ann", "ann@example.org")}}, Occurrence: "o", Effect: "e", Response: []byte(`"hello ann"`), ResponseSubject: "ann"}
		for range 2 {
			res, err := db.AppendWithReceipt(ctx, req)
			require.NoError(t, err)
			assert.Equal(t, `"hello ann"`, string(res.Receipt.Response))
		}
		_, err = db.AppendEvents(ctx, eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{event("bob", "bob@example.org")}})
		require.NoError(t, err)
		_, err = db.AppendEvents(ctx, eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{event("eve", "ann@example.org")}})
		require.ErrorAs(t, err, new(*eventlog.ViolationsError), "the value is still unique")
		for _, table := range engine.Tables() {
			for row, err := range engine.Rows(ctx, raw, table) {
				require.NoError(t, err)
				for _, v := range row {
					b, _ := v.([]byte)
					assert.NotContains(t, string(b), "example.org", table.Name)
					assert.NotContains(t, string(b), "hello", table.Name)
				}
			}
		}
		read := func(db store.Backend) (contents string, erased int) {
			page, err := db.ReadEvents(ctx, eventlog.ReadEvents{Sequence: log})
			require.NoError(t, err)
			require.Len(t, page.Events, 2)
			for n, e := range page.Events {
				assert.Equal(t, uint64(n), e.Number)
				if contents += string(e.Content); e.Erased {
					erased++
				}
			}
			return contents, erased
		}
		contents, erased := read(db)
		assert.Equal(t, `{"mail":"ann@example.org"}{"mail":"bob@example.org"}`, contents)
		assert.Zero(t, erased)

		require.NoError(t, keys.DestroySubjectKey(ctx, "ann"))
		db, raw = open(keys) // the other handle forgets the key within a minute
		contents, erased = read(db)
		assert.Equal(t, `null{"mail":"bob@example.org"}`, contents)
		assert.Equal(t, 1, erased)
		res, err := db.AppendWithReceipt(ctx, req)
		require.NoError(t, err)
		assert.True(t, res.AlreadyRecorded && res.Receipt.Erased && res.Receipt.Response == nil && res.Receipt.Outcome == receipt.Appended, "%+v", res)
		_, err = db.RegisterConstraints(ctx, eventlog.RegisterConstraints{EventStore: "shop", Constraints: []eventlog.Constraint{uniqueMail(true)}})
		require.NoError(t, err)
		_, err = db.AppendEvents(ctx, eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{event("eve", "BOB@example.org")}})
		require.ErrorAs(t, err, new(*eventlog.ViolationsError), "a new index has the values that can be read")
		_, err = db.AppendEvents(ctx, eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{event("ann", "ann@example.org")}})
		require.NoError(t, err, "she can come back")
		violations, err := storeadmin.Verify(ctx, raw, nil)
		require.NoError(t, err)
		assert.Empty(t, violations)

		db, _ = open(nil)
		_, err = db.ReadEvents(ctx, eventlog.ReadEvents{Sequence: log})
		require.ErrorIs(t, err, countersign.ErrRetryable)
		assert.True(t, strings.Contains(err.Error(), "key store"), "%v", err)
	})
}
