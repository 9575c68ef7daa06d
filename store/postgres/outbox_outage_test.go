package postgres_test

import (
	"testing"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
)

func TestOutboxOutage(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	backendtest.OutboxOutage(t, func(t *testing.T) (operator, relays store.Backend) {
		dsn := suiteDatabase(t, serverDSN(t))
		o := postgres.Options{BusyTimeout: patience}
		return openApplication(t, dsn, o).Store, openApplication(t, dsn, o).Store
	})
}
