package csgorm

import (
	"context"
	"database/sql"
	"fmt"

	"github.com/countersign/countersign/store"
)

// checkIsolation returns an error if options ask for a higher level than the handler's transaction has. A savepoint
// can't raise the level. SQLite is always serializable, and Postgres has nothing below READ COMMITTED.
func (h handle) checkIsolation(ctx context.Context, options *sql.TxOptions) error {
	if !h.isPostgres || options == nil || options.Isolation < sql.LevelRepeatableRead {
		return nil
	}
	// The server is asked, because the level can also be the default of the database or the role.
	level, err := h.ask(ctx, "SELECT pg_catalog.current_setting($1)", "transaction_isolation")
	if err != nil {
		return err
	}
	needed := "pgx.Serializable"
	isEnough := level == "serializable"
	if options.Isolation < sql.LevelSerializable {
		needed = "pgx.RepeatableRead"
		isEnough = isEnough || level == "repeatable read"
	}
	if isEnough {
		return nil
	}
	return &store.StatementError{Err: fmt.Errorf("csgorm: Transaction or Begin asks for the isolation level %v, and the handler's "+
		"transaction has %s: set postgres.Options.Isolation to %s, or lock the rows with FOR UPDATE instead", options.Isolation, level, needed)}
}
