//go:build !race

package unexported

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
)

// An idleDriver is its own connector, connection and transaction, and does nothing.
type idleDriver struct {
	sqldriver.Connector
	sqldriver.Conn
}

func (d idleDriver) Connect(context.Context) (sqldriver.Conn, error) { return d, nil }
func (d idleDriver) Begin() (sqldriver.Tx, error)                    { return d, nil }
func (idleDriver) Commit() error                                     { return nil }
func (idleDriver) Rollback() error                                   { return nil }
func (idleDriver) Close() error                                      { return nil }

// When a context ends, database/sql rolls its transaction back in another goroutine. The race detector would report the
// read that [DriverPackage] explains, so this file is not built with the detector.
func TestDriverOfAnEndingTransactionIsKnownOrEmpty(t *testing.T) {
	db := sql.OpenDB(idleDriver{})
	t.Cleanup(func() { _ = db.Close() })
	const ownPackage = "github.com/countersign/countersign/store/postgres/internal/unexported"
	for range 2000 {
		ctx, cancel := context.WithCancel(t.Context())
		tx, err := db.BeginTx(ctx, nil)
		require.NoError(t, err)
		found := DriverPackage(tx)
		require.Equal(t, ownPackage, found)
		cancel()
		for reads := 1; found == ownPackage; reads++ {
			found = DriverPackage(tx)
			if reads%1000 == 0 {
				runtime.Gosched()
			}
		}
		require.Empty(t, found)
	}
}
