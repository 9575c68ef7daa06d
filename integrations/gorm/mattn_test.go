//go:build cgo && !race

package csgorm_test

import (
	"github.com/countersign/countersign/internal/testing/acceptance"
	"gorm.io/driver/sqlite"
)

// A build with the race detector leaves this driver out, because compiling its C code again takes minutes.
func init() { setups["mattn"] = setup{kind: acceptance.SQLite, dialect: sqlite.Open} }
