package csgorm

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync"
	"time"
	"weak"

	"github.com/countersign/countersign/store"
	"gorm.io/gorm"
)

// These are the names under which gorm.io/plugin/dbresolver keeps its callback, its settings and its clause in GORM.
// To import that package would link it into each program.
const (
	resolverCallback = "gorm:db_resolver"
	resolverWrite    = "gorm:db_resolver:write"
	resolverRead     = "gorm:db_resolver:read"
	resolverUse      = "gorm:db_resolver:using"
)

const otherDatabaseRemedy = "open a separate handle for that database, whose writes are not part of the handler's transaction"

var (
	errBegunOnSource = &store.StatementError{Err: errors.New("csgorm: the statement has a handler's context, and Clauses has begun its " +
		"transaction on another connection: leave out dbresolver.Write and dbresolver.Read before Transaction or Begin, " +
		"because the handler's transaction is on the primary already")}
	errBegunOnNamed = &store.StatementError{Err: errors.New("csgorm: the statement has a handler's context, and dbresolver.Use has begun " +
		"its transaction on another connection: leave out that clause for the handler's own database, or else " + otherDatabaseRemedy)}
)

// explainOtherTransaction returns the error for a statement whose transaction is not part of the handler's.
func explainOtherTransaction(statement *gorm.Statement) error {
	_, hasUse := statement.Clauses[resolverUse]
	_, hasWrite := statement.Settings.Load(resolverWrite)
	_, hasRead := statement.Settings.Load(resolverRead)
	switch {
	case hasUse:
		return errBegunOnNamed
	case hasWrite, hasRead:
		return errBegunOnSource
	}
	return errOtherTransaction
}

// refuseOtherDatabase makes db's statement and the handler's transaction fail if [handle.checkDatabase] objects.
func (h handle) refuseOtherDatabase(db *gorm.DB) {
	if err := h.checkDatabase(db.Statement); err != nil {
		h.refuse(db, h.preventCommit(err)) // GORM does not even log a statement that it has not built
	}
}

// checkDatabase returns an error if plain GORM would run a statement on another database than the handler's.
// The statement must not have run yet.
func (h handle) checkDatabase(statement *gorm.Statement) error {
	toSource := h.orm.Callback().Create().Get(resolverCallback)
	if toSource == nil || statement.DryRun {
		return nil
	}
	// dbresolver chooses the source for a copy. Replicas don't matter, because they have the data of their source.
	probe := &gorm.DB{Config: statement.Config}
	probe.Statement = &gorm.Statement{DB: probe, ConnPool: h.pool, Context: statement.Context, Clauses: statement.Clauses}
	if h.owner == nil { // in a transaction of plain GORM, only a clause that came before it has chosen the database
		probe.Statement.Table = statement.Table
		probe.Statement.Model = statement.Model
		probe.Statement.Schema = statement.Schema
		probe.Statement.SQL.WriteString(statement.SQL.String()) // of Raw or Exec
	} else if _, hasUse := statement.Clauses[resolverUse]; !hasUse {
		return nil
	}
	toSource(probe)
	source, err := probe.DB()
	isSame := source == h.pool
	if err == nil && !isSame {
		isSame, err = h.isOwnDatabase(statement.Context, source)
	}
	if isSame {
		return nil
	}
	subject := cmp.Or(statement.Table, "raw SQL")
	reason := fmt.Errorf("csgorm: dbresolver has another database for a statement on %s, which has a handler's context: %s", subject, otherDatabaseRemedy)
	if err != nil {
		reason = fmt.Errorf("csgorm: dbresolver has other Sources for a statement on %s, which has a handler's context, and they "+
			"can't be compared with the handler's database (%w): if they are another one, %s", subject, err, otherDatabaseRemedy)
	}
	if err != nil && statement.Context.Err() != nil { // the statement fails anyway
		return nil
	}
	return &store.StatementError{Err: reason}
}

// These queries name the place of a connection's tables. They need no rights. The start time tells servers apart.
const (
	postgresPlace = `SELECT pg_catalog.concat_ws($1, extract(epoch FROM pg_catalog.pg_postmaster_start_time()),
pg_catalog.current_database(), pg_catalog.current_schema())`
	sqlitePlace = `SELECT file FROM pragma_database_list WHERE name = ?`
)

// placeTimeout bounds the query on a source, whose pool can be full.
const placeTimeout = 5 * time.Second

type poolPair struct{ own, source weak.Pointer[sql.DB] }

// sameDatabases has the results of [connection.isOwnDatabase], by [poolPair].
var sameDatabases sync.Map

// isOwnDatabase reports whether source is another pool for the handler's database. It asks both once.
func (c *connection) isOwnDatabase(ctx context.Context, source *sql.DB) (bool, error) {
	pair := poolPair{weak.Make(c.pool), weak.Make(source)}
	if known, ok := sameDatabases.Load(pair); ok {
		return known.(bool), nil
	}
	query, argument := sqlitePlace, "main"
	if c.isPostgres {
		query, argument = postgresPlace, " "
	}
	bounded, cancel := context.WithTimeout(steady(ctx), placeTimeout)
	defer cancel()
	var other string
	if err := source.QueryRowContext(bounded, query, argument).Scan(&other); err != nil {
		return false, err
	}
	own, err := c.ask(ctx, query, argument)
	if err != nil {
		return false, err
	}
	isSame := own == other && own != "" // SQLite has no file for a database in memory
	sameDatabases.Store(pair, isSame)
	return isSame, nil
}
