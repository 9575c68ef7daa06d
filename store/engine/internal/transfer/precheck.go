package transfer

import (
	"context"
	"io"
	"io/fs"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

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
