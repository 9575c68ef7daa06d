//go:build cgo

// This program has modernc's driver too, which that of the folder mattn must not have.
package beside_test

import (
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/sqlitesuite"
	_ "github.com/countersign/countersign/store/sqlite"
	_ "github.com/mattn/go-sqlite3"
)

func TestOpenBesideMattnsDriver(t *testing.T) { sqlitesuite.RunBeside(t, "sqlite3") }

func TestMattnsDriverComesAfterOpen(t *testing.T) { sqlitesuite.RunBefore(t, "sqlite3") }
