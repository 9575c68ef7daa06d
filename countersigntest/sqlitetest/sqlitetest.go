package sqlitetest

import (
	"context"
	"testing"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/sqlitetemplate"
	"github.com/countersign/countersign/store/sqlite"
)

// New returns an empty database in a temporary folder of the test. It needs no server. The migrations run once in a
// process, and each database is a copy of their result, with a store id of its own.
func New(t testing.TB) *countersigntest.Database[*sqlite.Store] {
	t.Helper()
	path := sqlitetemplate.NewFile(t)
	return countersigntest.New(t, func(ctx context.Context, o countersigntest.Options) (*sqlite.Store, error) {
		return sqlite.Open(ctx, path, &sqlite.Options{Clock: o.Clock, Faults: o.Faults})
	})
}
