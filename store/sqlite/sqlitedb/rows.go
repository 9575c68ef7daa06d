package sqlitedb

import (
	"context"
	sqldriver "database/sql/driver"
	"errors"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/driver"
)

const (
	pageSize = 4096
	rowSize  = 256 // of a small row with its index entries, about
)

// A transaction is a [driver.Tx] on a connection.
type transaction struct {
	s     session
	texts *texts
	clock countersign.Clock
	busy  time.Duration

	written int   // bytes, about
	failed  error // of the database

	isFenceOpen bool
}

// Now implements [driver.Reader].
func (t *transaction) Now(context.Context) (time.Time, error) { return t.clock.Now(), nil }

// Reserve implements [driver.Tx]: nobody else writes now.
func (t *transaction) Reserve(context.Context, string) error { return nil }

// Notify implements [driver.Tx]. Others find what is new when they look.
func (t *transaction) Notify(string) {}

func (t *transaction) fail(err error) error {
	if err != nil {
		err = wrap(err, t.busy)
		t.failed = err
	}
	return err
}

// errEnough ends a query whose other rows are not wanted.
var errEnough = errors.New("sqlite: enough")

// Read implements [driver.Reader].
func (t *transaction) Read(ctx context.Context, reads ...*driver.Read) error {
	for _, r := range reads {
		r.Found = driver.Rows{Width: len(r.Shown())}
		step := lookUpsAtOnce(r.Query, r.LookUps.Len())
		size := 0
		for i := 0; i < r.LookUps.Len(); i += step {
			n := min(step, r.LookUps.Len()-i)
			args := r.LookUps.Values[i*r.LookUps.Width : (i+n)*r.LookUps.Width]
			if r.Merged {
				more := padded(n) - n
				args, n = append(slices.Clip(args), make([]any, more*r.LookUps.Width)...), n+more // nothing equals null
			}
			if err := t.readSome(ctx, r, n, args, &size); err != nil {
				return t.fail(err)
			}
		}
	}
	return nil
}

func (t *transaction) readSome(ctx context.Context, r *driver.Read, n int, args []any, size *int) error {
	if r.MaxBytes > 0 && *size > r.MaxBytes {
		return nil
	}
	found := 0
	err := t.s.query(ctx, t.texts.query(r.Query, n), args, func(row []sqldriver.Value) error {
		if values := r.Found.Values; cap(values)-len(values) < len(row) {
			r.Found.Values = slices.Grow(values, max(len(values), 8*len(row))) // append alone would copy more often
		}
		for _, v := range row {
			r.Found.Values = append(r.Found.Values, v)
			if r.MaxBytes > 0 {
				*size += driver.BytesOf(v)
			}
		}
		found++
		if found == r.Limit || r.MaxBytes > 0 && *size > r.MaxBytes {
			return errEnough
		}
		return nil
	})
	if errors.Is(err, errEnough) {
		return nil
	}
	return err
}

// Write implements [driver.Tx].
func (t *transaction) Write(ctx context.Context, writes ...driver.Write) error {
	for _, w := range writes {
		for rest := w.Values; len(rest) > 0; {
			if err := t.setFenceOpen(ctx, true); err != nil {
				return err
			}
			n := min(len(rest)/w.Width, rowsAtOnce(w.Change))
			args := rest[:n*w.Width]
			rest = rest[len(args):]
			t.written += n * rowSize
			for _, v := range args {
				t.written += driver.BytesOf(v)
			}
			if err := t.s.exec(ctx, t.texts.change(w.Change, n), args); err != nil {
				return t.fail(err)
			}
		}
	}
	return nil
}

// DeleteAll implements [driver.Tx].
func (t *transaction) DeleteAll(ctx context.Context, table *driver.Table, key ...any) (n int, err error) {
	if err := t.setFenceOpen(ctx, true); err != nil {
		return 0, err
	}
	err = t.s.exec(ctx, t.texts.deleteAll(table, len(key)), key)
	if err == nil {
		err = t.s.query(ctx, "SELECT changes()", nil, func(v []sqldriver.Value) error {
			n = int(v[0].(int64))
			return nil
		})
	}
	t.written += n * rowSize
	return n, t.fail(err)
}
