package transfer

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"io/fs"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/backfill"
	"github.com/countersign/countersign/store/engine/internal/importguard"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// The size of an import's transactions.
const (
	importBatchRows  = 500
	importBatchBytes = 8 << 20
)

// Import reads an export into an empty store, or into one whose import is unfinished.
func Import(ctx context.Context, s *importguard.Target, r io.Reader) error {
	if err := precheck(ctx, s.DB, r); err != nil {
		return err
	}
	export := newExportReader(r)
	table, row, err := export.next() // first, so that a file that is no export changes nothing
	if err != nil {
		return err
	}
	run := &importRun{store: s, name: rand.Text()}
	if err := run.begin(ctx); err != nil {
		return err
	}
	for table != nil {
		if err := run.add(ctx, table, row); err != nil {
			return err
		}
		table, row, err = export.next()
		if err != nil {
			return err
		}
	}
	return run.finish(ctx)
}

// An importRun is one call of [Import].
type importRun struct {
	store *importguard.Target
	name  string               // the value of schema.ImportProperty while this run may write
	id    []schema.PropertyRow // the store's id and its mark, if the export has them

	batch       []driver.Write // one for each table and kind of change
	leases      driver.Rows    // of formats 1 to 7; they come after their owners
	rows, bytes int            // in the batch
}

func (r *importRun) change(ctx context.Context, body func(ctx context.Context, tx driver.Tx) error) error {
	return txn.Run(ctx, r.store.DB, body, func(err error) error { return &durable.UnknownOutcomeError{Op: "import", Err: err} })
}

// begin marks the store as unfinished, and deletes what an earlier run has left.
func (r *importRun) begin(ctx context.Context) error {
	var earlier string
	err := r.change(ctx, func(ctx context.Context, tx driver.Tx) (err error) {
		earlier, err = txn.ReadProperty(ctx, tx, schema.LockProperty, schema.ImportProperty)
		if err == nil && earlier == "" {
			err = checkEmpty(ctx, tx)
		}
		if err != nil {
			return err
		}
		return txn.WriteProperty(ctx, tx, schema.ImportProperty, earlier, r.name)
	})
	r.store.ResetChecks()
	if err != nil || earlier == "" {
		return err
	}
	for _, t := range schema.Tables() {
		if err := r.clear(ctx, t); err != nil {
			return err
		}
	}
	return nil
}

// isStoreProperty reports whether a row is the property with this name.
func isStoreProperty(t *driver.Table, row []any, name string) bool {
	return t == &schema.PropertyTable.Table && row[0] == name
}

// isID reports whether a row is the store's id, or the mark of an unused one.
func isID(t *driver.Table, row []any) bool {
	return isStoreProperty(t, row, schema.IDProperty) || isStoreProperty(t, row, schema.UnusedIDProperty)
}

// isWorker reports whether a row is that of a process or a remote worker, or the note of one. It is not copied, because they work on the
// old store. The new one can have its own while it is waiting for its import.
func isWorker(t *driver.Table, row []any) bool {
	return t == &schema.PropertyTable.Table && (schema.IsWorkerProperty(row[0].(string)) || row[0] == schema.ForEverProperty)
}

// fitsEmptyStore reports whether a row is one of the properties that an empty store can have.
func fitsEmptyStore(t *driver.Table, row []any) bool {
	isProperty := func(name string) bool { return isStoreProperty(t, row, name) }
	return isID(t, row) || isProperty(schema.ImportProperty) || isProperty(backfill.Property) || isWorker(t, row)
}

// outlastsImport reports whether a row stays when an import is started again. No guard keeps other programs from committing jobs.
func outlastsImport(t *driver.Table, row []any) bool {
	return fitsEmptyStore(t, row) || isInsertedJob(t, row)
}

// firstRecords returns the keys of the first rows that a scan finds, without those that isLeftOut chooses.
func firstRecords(ctx context.Context, r driver.Reader, scan *driver.Query, isLeftOut func(*driver.Table, []any) bool) (driver.Rows, error) {
	t := scan.Table
	keys := driver.Rows{Width: t.Key}
	read := driver.Read{Query: scan, LookUps: driver.Rows{Width: t.Key, Values: table.Lowest(t, math.MinInt64)}, Limit: importBatchRows}
	if err := r.Read(ctx, &read); err != nil {
		return keys, err
	}
	for i := range read.Found.Len() {
		row := read.Found.Row(i)
		if !isLeftOut(t, row) {
			copy(keys.Add(), row)
		}
	}
	return keys, nil
}

func checkEmpty(ctx context.Context, r driver.Reader) error {
	for _, t := range schema.Tables() {
		keys, err := firstRecords(ctx, r, table.ScanOf(t), fitsEmptyStore)
		if err != nil {
			return err
		}
		if keys.Len() > 0 {
			return &countersign.MalformedError{Field: "store", Reason: "is not empty: it has rows in table " + t.Name}
		}
	}
	return nil
}

func (r *importRun) clear(ctx context.Context, t *driver.Table) error {
	scan := table.ScanOf(t)
	deletes := &driver.Change{Kind: driver.Delete, Table: t}
	for {
		keys, err := firstRecords(ctx, r.store.DB, scan, outlastsImport)
		if err != nil || keys.Len() == 0 {
			return err
		}
		if err := r.write(ctx, driver.Write{Change: deletes, Rows: keys}); err != nil {
			return err
		}
	}
}

// write commits the writes and the leases, unless another run has begun since.
func (r *importRun) write(ctx context.Context, writes ...driver.Write) error {
	leases := table.Typed(schema.FormerLeaseTable, driver.Read{Query: &schema.FormerLeaseTable.AllRows.Query, Found: r.leases}).Rows()
	r.leases = driver.Rows{}
	return r.change(ctx, func(ctx context.Context, tx driver.Tx) error {
		current, err := txn.ReadProperty(ctx, tx, schema.LockProperty, schema.ImportProperty)
		if err != nil {
			return err
		}
		if current != r.name {
			return &store.UnusableError{Reason: "another import has taken over this store"}
		}
		if err := tx.Write(ctx, writes...); err != nil {
			return err
		}
		return backfill.AdoptLeases(ctx, tx, leases)
	})
}

// add adds a row to the batch, and writes the batch if it is full.
func (r *importRun) add(ctx context.Context, t *driver.Table, row []any) error {
	if isID(t, row) {
		r.id = append(r.id, schema.PropertyRow{Name: row[0].(string), Value: row[1].(string)})
		return nil
	}
	if isStoreProperty(t, row, backfill.Property) || isWorker(t, row) { // release 1d212f7b exports these
		return nil
	}
	switch t {
	case &schema.FormerMarkTable.Table: // the backfill needs none
		return nil
	case &schema.FormerLeaseTable.Table:
		r.leases.Width = len(row)
		copy(r.leases.Add(), row)
	default:
		at := slices.IndexFunc(r.batch, func(w driver.Write) bool { return w.Table == t })
		if at < 0 {
			at = len(r.batch)
			r.batch = append(r.batch, driver.Write{Change: &driver.Change{Kind: driver.Insert, Table: t}, Rows: driver.Rows{Width: len(t.Columns)}})
		}
		copy(r.batch[at].Add(), row)
	}
	r.rows++
	r.bytes += driver.BytesOf(row...)
	if r.rows < importBatchRows && r.bytes <= importBatchBytes {
		return nil
	}
	err := r.write(ctx, r.batch...)
	for i := range r.batch {
		r.batch[i].Values = nil // the Change stays, because drivers cache a statement for each
	}
	r.rows = 0
	r.bytes = 0
	return err
}

// finish writes the last batch, runs the backfill, and makes the store usable. An export does not say which releases have written its rows.
func (r *importRun) finish(ctx context.Context) error {
	if err := r.write(ctx, r.batch...); err != nil {
		return err
	}
	if err := backfill.Run(ctx, r.store.DB); err != nil {
		return err
	}
	defer r.store.ForgetID()
	properties := table.Put(schema.PropertyTable, append(r.id, backfill.Finished())...)
	ended := table.Delete(schema.PropertyTable, schema.PropertyRow{Name: schema.ImportProperty})
	if !slices.ContainsFunc(r.id, func(p schema.PropertyRow) bool { return p.Name == schema.UnusedIDProperty }) {
		ended.Add(schema.PropertyRow{Name: schema.UnusedIDProperty}) // that of the empty store
	}
	return r.write(ctx, properties.Write, ended.Write)
}

// precheck reads an export to its end and rewinds it, so that one that is cut off, damaged or of a later release closes no store. It
// does nothing with an export that can be read only once.
func precheck(ctx context.Context, db driver.Reader, r io.Reader) error {
	seeker, ok := r.(io.Seeker)
	if !ok || isStream(r) {
		return nil
	}
	start, err := seeker.Seek(0, io.SeekCurrent)
	if err != nil {
		return nil //nolint:nilerr // it is a stream after all
	}
	export := newExportReader(r)
	table, _, err := export.next()
	if err != nil {
		return err
	}
	if err := checkTarget(ctx, db); err != nil { // now, because the rest can take long
		return err
	}
	for table != nil {
		if err := store.CheckContext(ctx); err != nil {
			return err
		}
		table, _, err = export.next()
		if err != nil {
			return err
		}
	}
	_, err = seeker.Seek(start, io.SeekStart)
	return err
}

// isStream reports whether r is a file such as a pipe or a terminal. On some systems, Seek on these succeeds and does nothing.
func isStream(r io.Reader) bool {
	file, ok := r.(fs.File)
	if !ok {
		return false
	}
	info, err := file.Stat()
	return err != nil || !info.Mode().IsRegular()
}

// checkTarget refuses a store that has records, unless they are those of an unfinished import.
func checkTarget(ctx context.Context, db driver.Reader) error {
	notEmpty := checkEmpty(ctx, db)
	if notEmpty == nil {
		return nil
	}
	unfinished, err := txn.ReadProperty(ctx, db, schema.PropertyByName, schema.ImportProperty)
	if err != nil || unfinished != "" {
		return err
	}
	return notEmpty
}

// The database numbers the rows of new_jobs from 1, and does not learn of the numbers that an import writes. So an import makes them
// negative. They keep their order, come before all later rows, and can be told from those that programs insert during the import.
const newJobsShift = 1 << 48

var insertedAtColumn = table.Positions(&schema.NewJobTable.Table, "inserted_at")[0]

// adaptNewJob gives a row of new_jobs the form in which it is imported. It leaves the rows of other tables as they are.
func adaptNewJob(t *driver.Table, row []any) error {
	if t != &schema.NewJobTable.Table {
		return nil
	}
	number := row[0].(int64)
	if number >= newJobsShift || number <= math.MinInt64+newJobsShift {
		return fmt.Errorf("the number %d in table new_jobs is none that a store gives: let a worker take that row, and export again", number)
	}
	row[0] = number - newJobsShift
	if row[insertedAtColumn] == nil { // it was written past the triggers, and those of the target would refuse or change it
		row[insertedAtColumn] = time.Now().UnixMicro()
	}
	return nil
}

// isInsertedJob reports whether a row is one of new_jobs that no import has written.
func isInsertedJob(t *driver.Table, row []any) bool {
	return t == &schema.NewJobTable.Table && row[0].(int64) >= 0
}
