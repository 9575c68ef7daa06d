package sqlitetest

import (
	"context"
	"path/filepath"
	"testing"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/store/sqlite"
)

// New returns an empty database in a temporary folder of the test. It needs no server.
func New(t testing.TB) *countersigntest.Database[*sqlite.Store] {
	t.Helper()
	path := filepath.Join(t.TempDir(), "test.db")
	return countersigntest.New(t, func(ctx context.Context, o countersigntest.Options) (*sqlite.Store, error) {
		return sqlite.Open(ctx, path, &sqlite.Options{Clock: o.Clock, Faults: o.Faults})
	})
}
