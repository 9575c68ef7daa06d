package selftest

import (
	"context"
	"slices"
	"testing"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/storetest/internal/drivers"
	"github.com/countersign/countersign/storetest/internal/suite"
)

const (
	inPurges       = "purges_delete_what_they_return"
	inPurgedChange = "purges_leave_changed_rows"
)

// A purgingTx purges with reads and writes. Its fields are faults.
type purgingTx struct {
	driver.Tx
	purgesNil, ignoresLimit, deletesNothing, ignoresBounds bool
}

func (t purgingTx) fresh() drivers.OpenDriver {
	open := brokenDriver{}.fresh()
	return func(ctx context.Context) (driver.Driver, error) {
		db, err := open(ctx)
		return purgingDriver{db, t}, err
	}
}

type purgingDriver struct {
	driver.Driver
	faults purgingTx
}

func (d purgingDriver) Transact(ctx context.Context, body drivers.TxBody) error {
	return d.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
		purging := d.faults
		purging.Tx = tx
		return body(ctx, purging)
	})
}

func (t purgingTx) Purge(ctx context.Context, purges ...driver.Purge) error {
	for _, p := range purges {
		whole := *p.Query
		whole.Columns = nil
		read := &driver.Read{Query: &whole, LookUps: p.LookUps}
		if err := t.Read(ctx, read); err != nil {
			return err
		}
		p.Found = driver.Rows{Width: len(p.Shown())}
		var gone [][]any
		for row := range slices.Chunk(read.Found.Values, len(p.Table.Columns)) {
			isBeyond := func(b driver.Bound) bool {
				if row[b.Column] == nil {
					return !t.purgesNil
				}
				return !t.ignoresBounds && driver.Compare([]any{row[b.Column]}, []any{b.Value}) > 0
			}
			if !slices.ContainsFunc(p.AtMost, isBeyond) && (p.Limit == 0 || len(gone) < p.Limit || t.ignoresLimit) {
				gone = append(gone, row)
				copy(p.Add(), drivers.ColumnsIn(row, p.Shown()))
			}
		}
		if t.deletesNothing {
			continue
		}
		if err := t.Write(ctx, drivers.RowWrite(driver.Delete, p.Table, gone...)); err != nil {
			return err
		}
	}
	return nil
}

var purgeMutants = []driverMutant{
	{"purges rows without a value", inPurges, "has returned", purgingTx{purgesNil: true}.fresh},
	{"purges beyond the limit", inPurges, "has returned", purgingTx{ignoresLimit: true}.fresh},
	{"returns rows that it has not purged", inPurges, "must delete and return", purgingTx{deletesNothing: true}.fresh},
	{"purges a changed row", inPurgedChange, "locked and changed", purgingTx{ignoresBounds: true}.fresh},
}

func TestSoundPurgerPasses(t *testing.T) {
	for _, name := range []string{inPurges, inPurgedChange} {
		if failures := driverCaseOn(name, purgingTx{}.fresh).Try(t.Context(), suite.Harness{}).Failures; len(failures) > 0 {
			t.Errorf("%s: %v", name, failures)
		}
	}
}
