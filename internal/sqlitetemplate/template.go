// Package sqlitetemplate gives tests SQLite files that already have the store's tables. Copying such a file costs much
// less than the migrations, which would take most of a small test's time.
//
// The package registers no driver. It uses the one that the test's program has registered as "sqlite".
package sqlitetemplate

import (
	"context"
	"os"
	"path/filepath"
	"sync"

	"github.com/countersign/countersign/store/sqlite/sqlitedb"
)

// A T is a test, such as a *testing.T.
type T interface {
	Context() context.Context
	Fatalf(format string, args ...any)
	Helper()
	TempDir() string
}

// template is the content of a file that was migrated, and never used. A store makes its id with its first job or
// commit, and that id is part of every idempotency key. So all copies of a used file would share their keys.
var template struct {
	sync.Mutex
	content []byte // nil until a test has asked for a file
}

// NewFile returns the path of a new file with the store's empty tables, in a temporary folder of the test.
func NewFile(t T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "test.db")
	if err := create(t.Context(), path); err != nil {
		t.Fatalf("create a SQLite file with the store's tables: %v", err)
	}
	return path
}

// create copies the template to path. The first call migrates its own file instead, and keeps that as the template.
func create(ctx context.Context, path string) error {
	template.Lock()
	defer template.Unlock()
	if template.content != nil {
		return os.WriteFile(path, template.content, 0o600)
	}
	s, err := sqlitedb.Open(ctx, path, nil)
	if err != nil {
		return err
	}
	if err := s.Close(); err != nil { // this moves the write-ahead log into the file
		return err
	}
	content, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	template.content = content
	return nil
}
