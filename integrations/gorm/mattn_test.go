//go:build cgo && !race

package csgorm_test

import (
	"strings"

	"github.com/countersign/countersign/internal/testing/acceptance"
	"gorm.io/driver/sqlite"
	"gorm.io/gorm"
)

// A build with the race detector leaves this driver out, because compiling its C code again takes minutes.
func init() { setups["mattn"] = setup{kind: acceptance.SQLite, dialect: openSynced} }

// openSynced adds the parameter without which the store refuses this driver.
func openSynced(dsn string) gorm.Dialector {
	if strings.Contains(dsn, "?") {
		return sqlite.Open(dsn + "&_synchronous=FULL")
	}
	return sqlite.Open(dsn + "?_synchronous=FULL")
}
