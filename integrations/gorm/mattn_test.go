//go:build cgo

package csgorm_test

import (
	"github.com/countersign/countersign/internal/testing/acceptance"
	"gorm.io/driver/sqlite"
)

func init() { setups["mattn"] = setup{kind: acceptance.SQLite, dialect: sqlite.Open} }
