package postgres_test

import (
	"context"
	"errors"
	"sync"

	"github.com/jackc/pgx/v5"
)

// janitorName is the application_name of the sessions that clean the reused databases.
// They stay open, because a new session takes longer to load the catalogue than to do that work.
const janitorName = "janitor"

// janitors are the idle sessions, by connection string. They end when their database is dropped.
var janitors sync.Map

// janitorExec is like [adminExec]. A test may have ended the idle session, so statements may run twice.
func janitorExec(dsn string, statements ...string) error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	try := func(conn *pgx.Conn) error {
		if err := execAll(ctx, conn, statements); err != nil {
			return errors.Join(err, conn.Close(ctx))
		}
		if _, hasOther := janitors.LoadOrStore(dsn, conn); hasOther {
			return conn.Close(ctx)
		}
		return nil
	}
	if idle, ok := janitors.LoadAndDelete(dsn); ok && try(idle.(*pgx.Conn)) == nil {
		return nil
	}
	conn, err := connectAdmin(ctx, setting(dsn, "application_name", janitorName))
	if err != nil {
		return err
	}
	return try(conn)
}
