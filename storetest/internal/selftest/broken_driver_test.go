package selftest

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest/internal/drivers"
)

type (
	readHook  = func(ctx context.Context, r driver.Reader, reads []*driver.Read) error
	writeHook = func(ctx context.Context, tx driver.Tx, writes []driver.Write) error
)

// A brokenDriver is the driver of package memory with a fault. Each function that is set replaces what the driver does.
type brokenDriver struct {
	driver.Driver
	transact func(ctx context.Context, db driver.Driver, body drivers.TxBody) error
	reads    readHook
	writes   writeHook
	deletes  func(ctx context.Context, tx driver.Tx, t *driver.Table, key []any) (int, error)
	guesses  func(ctx context.Context, tx driver.Tx, same []driver.Same, writes []driver.Write) (bool, error)
	clock    func(now time.Time, isInTx bool) time.Time

	notifiesAtOnce bool
	ignoresContext bool
	heard          func(string)
}

// fresh returns a new database.
func (b brokenDriver) fresh() drivers.OpenDriver {
	medium := memory.NewMedium()
	return func(context.Context) (driver.Driver, error) {
		broken := b
		broken.Driver = engine.DriverOf(memory.Open(medium).Store)
		return &broken, nil
	}
}

func (b *brokenDriver) Writable(ctx context.Context) error {
	if b.ignoresContext {
		return nil
	}
	return b.Driver.Writable(ctx)
}

func (b *brokenDriver) Watch(ctx context.Context, heard func(string)) (time.Duration, error) {
	b.heard = heard
	return b.Driver.Watch(ctx, heard)
}

func (b *brokenDriver) Now(ctx context.Context) (time.Time, error) {
	if b.clock != nil {
		return b.clock(time.Now(), false), nil
	}
	return b.Driver.Now(ctx)
}

func (b *brokenDriver) Read(ctx context.Context, reads ...*driver.Read) error {
	if b.reads != nil {
		return b.reads(ctx, b.Driver, reads)
	}
	return b.Driver.Read(ctx, reads...)
}

func (b *brokenDriver) Transact(ctx context.Context, body drivers.TxBody) error {
	broken := func(ctx context.Context, tx driver.Tx) error {
		t := &brokenTx{tx, b}
		if b.guesses == nil {
			return body(ctx, t)
		}
		return body(ctx, &brokenGuesser{t})
	}
	if b.transact != nil {
		return b.transact(ctx, b.Driver, broken)
	}
	return b.Driver.Transact(ctx, broken)
}

type brokenTx struct {
	driver.Tx
	b *brokenDriver
}

func (t *brokenTx) Now(ctx context.Context) (time.Time, error) {
	if t.b.clock != nil {
		return t.b.clock(time.Now(), true), nil
	}
	return t.Tx.Now(ctx)
}

func (t *brokenTx) Notify(text string) {
	if t.b.notifiesAtOnce {
		t.b.heard(text)
	}
}

func (t *brokenTx) Read(ctx context.Context, reads ...*driver.Read) error {
	if t.b.reads != nil {
		return t.b.reads(ctx, t.Tx, reads)
	}
	return t.Tx.Read(ctx, reads...)
}

func (t *brokenTx) Write(ctx context.Context, writes ...driver.Write) error {
	if t.b.writes != nil {
		return t.b.writes(ctx, t.Tx, writes)
	}
	return t.Tx.Write(ctx, writes...)
}

func (t *brokenTx) DeleteAll(ctx context.Context, table *driver.Table, key ...any) (int, error) {
	if t.b.deletes != nil {
		return t.b.deletes(ctx, t.Tx, table, key)
	}
	return t.Tx.DeleteAll(ctx, table, key...)
}

type brokenGuesser struct{ *brokenTx }

func (t *brokenGuesser) Guess(ctx context.Context, same []driver.Same, writes ...driver.Write) (bool, error) {
	return t.b.guesses(ctx, t.Tx, same, writes)
}

// eachWrite changes a copy of each write before it is carried out.
func eachWrite(change func(w *driver.Write)) writeHook {
	return func(ctx context.Context, tx driver.Tx, writes []driver.Write) error {
		for _, w := range writes {
			w.Change = new(*w.Change)
			w.Values = slices.Clone(w.Values)
			change(&w)
			if err := tx.Write(ctx, w); err != nil {
				return err
			}
		}
		return nil
	}
}

// eachRowOf replaces the writes of a kind by a function for each row.
func eachRowOf(kind driver.Kind, write func(ctx context.Context, tx driver.Tx, t *driver.Table, row []any) error) writeHook {
	return func(ctx context.Context, tx driver.Tx, writes []driver.Write) (err error) {
		for _, w := range writes {
			if w.Kind != kind && err == nil {
				err = tx.Write(ctx, w)
			}
			for i := 0; w.Kind == kind && i < w.Len() && err == nil; i++ {
				err = write(ctx, tx, w.Table, w.Row(i))
			}
		}
		return err
	}
}

// storing changes each value of a type that is written to a column. where is "table.column", or "" for all.
func storing[V any](where string, change func(V) any) func() drivers.OpenDriver {
	return brokenDriver{writes: eachWrite(func(w *driver.Write) {
		given := w.Given()
		for i, v := range w.Values {
			if v, ok := v.(V); ok && (where == "" || where == w.Table.Name+"."+w.Table.Columns[given[i%w.Width]].Name) {
				w.Values[i] = change(v)
			}
		}
	})}.fresh
}

// reading changes a copy of each read before it is carried out, and then what it has found. Either function can be nil.
func reading(before, after func(r *driver.Read)) func() drivers.OpenDriver {
	return brokenDriver{reads: func(ctx context.Context, db driver.Reader, reads []*driver.Read) error {
		for _, read := range reads {
			another := *read
			another.Query = new(*read.Query)
			another.LookUps.Values = slices.Clone(read.LookUps.Values)
			if before != nil {
				before(&another)
			}
			if err := db.Read(ctx, &another); err != nil {
				return err
			}
			read.Found = another.Found
			if after != nil {
				after(read)
			}
		}
		return nil
	}}.fresh
}

// finding changes each value that is found.
func finding(change func(v any) any) func() drivers.OpenDriver {
	return reading(nil, func(r *driver.Read) {
		for i, v := range r.Found.Values {
			r.Found.Values[i] = change(v)
		}
	})
}

// asking changes each text of the look-ups. It also gets the column.
func asking(change func(c driver.Column, text string) string) func() drivers.OpenDriver {
	return reading(func(r *driver.Read) {
		for i, v := range r.LookUps.Values {
			if text, ok := v.(string); ok {
				r.LookUps.Values[i] = change(r.Table.Columns[r.Order()[i%r.LookUps.Width]], text)
			}
		}
	}, nil)
}

// sorting sorts the rows of each scan by a text that it makes of each of their texts.
func sorting(sortKey func(string) string) func() drivers.OpenDriver {
	return reading(nil, func(r *driver.Read) {
		if r.Equal > 0 || r.Columns != nil {
			return
		}
		place := func(row []any) []any {
			values := drivers.ColumnsIn(row, r.Order())
			for i, v := range values {
				if text, ok := v.(string); ok {
					values[i] = sortKey(text)
				}
			}
			return values
		}
		rows := slices.Collect(slices.Chunk(r.Found.Values, r.Found.Width))
		slices.Reverse(rows) // those that seem equal must not stay in the right order
		slices.SortStableFunc(rows, func(a, b []any) int { return driver.Compare(place(a), place(b)) })
		r.Found.Values = slices.Concat(rows...)
	})
}

// conflictOf returns the row that has the key of this one, or else its values in a unique index, or nil.
func conflictOf(ctx context.Context, tx driver.Tx, t *driver.Table, row []any) []any {
	for _, x := range drivers.KeyAndIndexes(t) {
		if x != nil && !x.Unique {
			continue
		}
		r := drivers.LookUpRows(&driver.Query{Table: t, Index: x, Equal: len(drivers.IndexOrder(t, x))}, row)
		if tx.Read(ctx, r) == nil && r.Found.Len() > 0 {
			return r.Found.Row(0)
		}
	}
	return nil
}
