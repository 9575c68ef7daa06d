package postgres_test

import (
	"testing"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/postgres"
)

func TestWritersOfABusyOwnerDoNotStarveItsReaders(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	backendtest.BusyOwners(t, func(t *testing.T) (writer, reader backendtest.Server[*postgres.Tx]) {
		dsn := suiteDatabase(t, serverDSN(t))
		o := postgres.Options{BusyTimeout: patience}
		return openApplication(t, dsn, o).Store, openApplication(t, dsn, o).Store
	})
}
