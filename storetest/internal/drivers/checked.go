package drivers

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A checkedDriver fails the case if the driver's answers have the wrong form. So a case can rely on the width and the types of the
// rows that it finds. Its transactions hide the optional interfaces.
type checkedDriver struct {
	driver.Driver
	s *driverSession
}

// errReported is what a call returns whose fault has failed the case already.
var errReported = errors.New("the driver has broken its contract")

// report fails the case without ending its goroutine.
func (s *driverSession) report(cause, format string, args ...any) error {
	s.suspect(cause)
	s.Errorf(format, args...)
	return errReported
}

func (d *checkedDriver) Read(ctx context.Context, reads ...*driver.Read) error {
	return d.s.readChecked(ctx, d.Driver, reads)
}

func (d *checkedDriver) Transact(ctx context.Context, body TxBody) error {
	// A driver that polls for a lock, or runs the body again and again, looks busy to guard. Other hangs are left to guard, which shows more.
	limit := suite.HangLimit(suite.Unguarded(d.s.T)) * 3 / 2
	endless := time.AfterFunc(limit, func() { d.s.Fatalf("Transact has not returned within %v", limit.Round(time.Millisecond)) })
	defer endless.Stop()

	var hasRun atomic.Bool
	err := d.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) (err error) {
		hasRun.Store(true)
		if ctx == nil || tx == nil {
			return d.s.report("Transact must give its body a context and a transaction", "the body got the context %v and the Tx %v", ctx, tx)
		}
		// The driver may run the body in a goroutine of its own, where a panic would end the process.
		defer func() {
			if p := recover(); p != nil {
				err = d.s.report("a method of the driver's Tx has crashed", "the transaction has panicked with %q\n%s", fmt.Sprint(p), debug.Stack())
			}
		}()
		return body(ctx, checkedTx{Tx: tx, s: d.s})
	})
	if err == nil && !hasRun.Load() {
		return d.s.report("Transact hides an error, or does not wait for its body", "Transact has returned nil, and has not called its body")
	}
	return err
}

type checkedTx struct {
	driver.Tx
	s *driverSession
}

func (t checkedTx) Read(ctx context.Context, reads ...*driver.Read) error {
	return t.s.readChecked(ctx, t.Tx, reads)
}

func (t checkedTx) Write(ctx context.Context, writes ...driver.Write) error {
	var before [][]any
	for _, w := range writes {
		before = append(before, slices.Clone(w.Values))
	}
	err := t.Tx.Write(ctx, slices.Clone(writes)...)
	for i, w := range writes {
		if !IsSameRow(w.Values, before[i]) {
			return t.s.report("Write converts values in place, and must copy them: the engine uses its rows again", "Write has changed the rows of %s that it was given", w.Table.Name)
		}
	}
	return err
}

func (s *driverSession) readChecked(ctx context.Context, db driver.Reader, reads []*driver.Read) error {
	if err := db.Read(ctx, slices.Clone(reads)...); err != nil {
		return err
	}
	for _, r := range reads {
		if err := s.checkFound(r); err != nil {
			return err
		}
	}
	return nil
}

// checkFound checks the width and the types of what a read has found.
func (s *driverSession) checkFound(r *driver.Read) error {
	shown, found := r.Shown(), r.Found
	if len(found.Values) > 0 && (found.Width != len(shown) || len(found.Values)%len(shown) != 0) {
		return s.report("rows have the wrong width: return the columns of Query.Shown, and add each row with Read.Add",
			"a read of %d columns of %s has found %d values, with Found.Width %d", len(shown), r.Table.Name, len(found.Values), found.Width)
	}
	for i, v := range found.Values {
		c := r.Table.Columns[shown[i%len(shown)]]
		if v == nil && !c.Optional {
			return s.report("the driver returns nil for an empty value or a zero, or does not fill in the row",
				"a read has found nil in the column %s.%s, which is not Optional", r.Table.Name, c.Name)
		}
		if want := lowestValue(c); v != nil && !isOfType(v, c.Type) {
			return s.report("values have the wrong type: return int64, string or []byte as Column.Type says, and nil for no value",
				"a read has found a %T in the column %s.%s, want %T", v, r.Table.Name, c.Name, want)
		}
	}
	return nil
}

func isOfType(v any, t driver.Type) bool {
	switch v.(type) {
	case int64:
		return t == driver.Integer
	case string:
		return t == driver.Text
	case []byte:
		return t == driver.Bytes
	}
	return false
}
