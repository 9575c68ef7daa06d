package sqlstore_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"testing"

	"modernc.org/sqlite"

	"github.com/countersign/countersign/examples/sqlstore"
	"github.com/countersign/countersign/storetest"
	"github.com/countersign/countersign/storetest/netfault"
)

// The steps are the reads and writes of the connections.
func TestCrashesOnPostgres(t *testing.T) {
	if !isThorough {
		t.Skip("rare: make thorough runs it")
	}
	storetest.CrashLadder(t, storetest.Ladder{
		New: onPostgres(t),
		Open: func(ctx context.Context, address string, step func()) (storetest.Backend, error) {
			dialer := &netfault.Dialer{Step: step}
			return openThrough(ctx, address, storetest.OpenOptions{Dial: dialer.DialContext})
		},
	})
}

// The steps are the statements that write. So a kill also comes just before each commit, and before the next write
// after it.
func TestCrashesOnSQLite(t *testing.T) {
	storetest.CrashLadder(t, storetest.Ladder{
		New: newFile,
		Open: func(ctx context.Context, address string, step func()) (storetest.Backend, error) {
			return sqlstore.New(ctx, sql.OpenDB(steppingFile{address, step}), sqlstore.SQLite, nil)
		},
	})
}

// A steppingFile opens connections that call step around each write.
type steppingFile struct {
	path string
	step func()
}

func (steppingFile) Driver() driver.Driver { return &sqlite.Driver{} }

func (f steppingFile) Connect(context.Context) (driver.Conn, error) {
	conn, err := f.Driver().Open("file:" + f.path + "?_txlock=immediate&_pragma=journal_mode(WAL)")
	if err != nil {
		return nil, err
	}
	return steppingConn{conn.(sqliteConn), f.step}, nil
}

type sqliteConn interface {
	driver.Conn
	driver.ConnBeginTx
	driver.ExecerContext
}

type steppingConn struct {
	sqliteConn
	step func()
}

func (c steppingConn) ExecContext(ctx context.Context, statement string, args []driver.NamedValue) (driver.Result, error) {
	c.step()
	defer c.step()
	return c.sqliteConn.ExecContext(ctx, statement, args)
}
