package sqlstore_test

import (
	"context"
	"database/sql"
	"testing"

	"github.com/countersign/countersign/examples/sqlstore"
	"github.com/countersign/countersign/storetest"
)

// A receipt and its events survive together, and each retry finds the first response.
func TestCrashesOfAppendsOnSQLite(t *testing.T) {
	if !isThorough {
		t.Skip("rare: make thorough runs it")
	}
	storetest.CrashAppends(t, storetest.Ladder{
		New:     newFile,
		Effects: 200,
		Open: func(ctx context.Context, address string, step func()) (storetest.Backend, error) {
			return sqlstore.New(ctx, sql.OpenDB(steppingFile{address, step}), sqlstore.SQLite, nil)
		},
	})
}
