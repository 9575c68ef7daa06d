package storetest

import (
	"context"
	"testing"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/storetest/internal/drivers"
)

// An OpenDriver opens another handle on a database. Each call stands for another process.
type OpenDriver func(ctx context.Context) (driver.Driver, error)

// RunDriver checks the contract of package [driver], with one subtest for each case. fresh is called for each case, and returns an
// empty database with the tables of [github.com/countersign/countersign/store/engine.Tables]. The driver must use the database's own
// clock.
//
// Run it before [Run], because a failure here says what is wrong in terms of rows, and names the likely cause. Simple cases come first,
// so begin with the first one that fails. If a call of the driver panics or hangs, its case fails and the others still run.
func RunDriver(t *testing.T, fresh func(t *testing.T) OpenDriver) {
	t.Helper()
	drivers.Run(t, func(t *testing.T) drivers.OpenDriver { return drivers.OpenDriver(fresh(t)) })
}
