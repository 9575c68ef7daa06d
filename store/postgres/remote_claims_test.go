package postgres_test

import (
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/postgres"
)

func TestClaimsForRemoteWorkers(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	backendtest.RemoteClaims(t, func(t *testing.T) [2]backendtest.JobStore {
		dsn := suiteDatabase(t, serverDSN(t))
		o := postgres.Options{BusyTimeout: patience, Clock: countersign.SystemClock{}}
		return [2]backendtest.JobStore{openApplication(t, dsn, o).Store, openApplication(t, dsn, o).Store}
	})
}
