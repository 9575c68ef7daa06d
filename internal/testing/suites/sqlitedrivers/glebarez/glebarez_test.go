package glebarez_test

import (
	"database/sql"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/sqlitesuite"
	"github.com/glebarez/sqlite"
)

// This program would panic at its start if package sqlitedb registered a driver.
func TestDriver(t *testing.T) {
	sqlitesuite.Run(t, func(path string) (*sql.DB, error) {
		return sql.Open(sqlite.DriverName, path+"?_pragma=busy_timeout(60000)&_pragma=foreign_keys(1)")
	})
}
