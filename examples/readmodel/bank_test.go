package main

import (
	"context"
	"database/sql"
	"fmt"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/mongotest"
	"github.com/countersign/countersign/countersigntest/postgrestest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

// A bank is a store with tables of the user's on any backend. A table has a row with the number of each handled event.
// The memory backend has no such tables, so there a table is a log in a namespace of its own.
type bank struct {
	*testing.T
	db *store.Database
}

func onEachBackend(t *testing.T, test func(b bank)) {
	for name, open := range map[string]func(*testing.T) (*store.Database, error){
		"memory":   func(t *testing.T) (*store.Database, error) { return store.Any(countersigntest.Memory(t).Open(), nil) },
		"sqlite":   func(t *testing.T) (*store.Database, error) { return store.Any(sqlitetest.New(t).Open(), nil) },
		"postgres": func(t *testing.T) (*store.Database, error) { return store.Any(postgrestest.New(t, "").Open(), nil) },
		"mongo":    func(t *testing.T) (*store.Database, error) { return store.Any(mongotest.New(t, "").Open(), nil) },
	} {
		t.Run(name, func(t *testing.T) {
			db, err := open(t)
			require.NoError(t, err)
			_, err = db.RegisterEventTypes(t.Context(), eventTypes)
			require.NoError(t, err)
			test(bank{t, db})
		})
	}
}

func logOf(m model) eventlog.Sequence {
	return eventlog.Log(countersign.Namespace{EventStore: "bank", Name: string(m)})
}

func (b bank) createTable(m model) {
	var err error
	switch s := b.db.Unwrap().(type) {
	case *sqlite.Store:
		_, err = s.DB().ExecContext(b.Context(), "CREATE TABLE "+string(m)+" (number int)")
	case *postgres.Store:
		_, err = s.Pool().Exec(b.Context(), "CREATE TABLE "+string(m)+" (number int)")
	case *mongo.Store:
		err = s.Database().CreateCollection(b.Context(), string(m))
	}
	require.NoError(b, err)
}

func (b bank) insert(ctx context.Context, tx store.Tx, m model, number int) (err error) {
	switch s := b.db.Unwrap().(type) {
	case *sqlite.Store:
		_, err = tx.(*sqlite.Tx).SQL.ExecContext(ctx, "INSERT INTO "+string(m)+" VALUES (?)", number)
	case *postgres.Store:
		_, err = tx.(*postgres.Tx).PGX.Exec(ctx, "INSERT INTO "+string(m)+" VALUES ($1)", number)
	case *mongo.Store:
		_, err = s.Database().Collection(string(m)).InsertOne(ctx, bson.M{"number": number})
	default:
		_, err = eventlog.NewClient(tx, logOf(m)).Append(ctx, moved("row", number))
	}
	return err
}

// empty deletes all rows in the way that the guide gives for the backend.
func (b bank) empty(ctx context.Context, tx store.Tx, m model) (err error) {
	switch s := b.db.Unwrap().(type) {
	case *sqlite.Store:
		_, err = tx.(*sqlite.Tx).SQL.ExecContext(ctx, "DELETE FROM "+string(m))
	case *postgres.Store:
		_, err = tx.(*postgres.Tx).PGX.Exec(ctx, "TRUNCATE "+string(m))
	case *mongo.Store:
		_, err = s.Database().Collection(string(m)).DeleteMany(ctx, bson.M{})
	default:
		_, err = tx.DropNamespace(ctx, logOf(m).Namespace)
	}
	return err
}

func (b bank) readTable(m model) (numbers []int) {
	switch s := b.db.Unwrap().(type) {
	case *sqlite.Store:
		return b.selectNumbers(s.DB(), m)
	case *postgres.Store:
		db := postgres.OpenDB(s.Pool())
		defer db.Close()
		return b.selectNumbers(db, m)
	case *mongo.Store:
		cursor, err := s.Database().Collection(string(m)).Find(b.Context(), bson.M{})
		require.NoError(b, err)
		var rows []struct{ Number int }
		require.NoError(b, cursor.All(b.Context(), &rows))
		for _, row := range rows {
			numbers = append(numbers, row.Number)
		}
	default:
		for e, err := range eventlog.Events(b.Context(), b.db, eventlog.ReadEvents{Sequence: logOf(m)}) {
			require.NoError(b, err)
			var number int
			_, err = fmt.Sscanf(string(e.Content), `{"amount":%d}`, &number)
			require.NoError(b, err)
			numbers = append(numbers, number)
		}
	}
	return numbers
}

func (b bank) selectNumbers(db *sql.DB, m model) (numbers []int) {
	rows, err := db.QueryContext(b.Context(), "SELECT number FROM "+string(m))
	require.NoError(b, err)
	defer rows.Close()
	for rows.Next() {
		var number int
		require.NoError(b, rows.Scan(&number))
		numbers = append(numbers, number)
	}
	require.NoError(b, rows.Err())
	return numbers
}
