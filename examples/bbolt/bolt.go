// Package bbolt is a countersign backend on a bbolt file. It shows how little a backend needs that
// is made of an ordered key-value store: see docs/core/backends.md.
package bbolt

import (
	"bytes"
	"errors"
	"time"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/driver/kv"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// busyTimeout is how long to wait for another writer, and for another process that has the file.
const busyTimeout = 5 * time.Second

// A File is an open bbolt file. Only one process can have it open.
type File struct {
	*kv.Database
	DB *bbolt.DB
}

var bucket = []byte("countersign")

// OpenFile opens the file at path, and creates it if it is missing. Open handles on it with
// [kv.Database.Open].
func OpenFile(path string) (*File, error) {
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: busyTimeout})
	if err != nil {
		return nil, &store.UnavailableError{Reason: "the file can't be opened", Err: err}
	}
	if err := db.Update(func(tx *bbolt.Tx) error { _, err := tx.CreateBucketIfNotExists(bucket); return err }); err != nil {
		return nil, &store.UnavailableError{Reason: "the file can't be written", Err: err}
	}
	// Nobody else can write to the file, so nobody needs to look for what others have written.
	return &File{kv.NewDatabase(Rows(db), kv.Options{BusyTimeout: busyTimeout, Poll: time.Hour}), db}, nil
}

// Close closes the file.
func (f *File) Close() error { return f.DB.Close() }

// Rows returns the rows in a bbolt database that has the library's bucket.
func Rows(db *bbolt.DB) kv.Store { return rows{db} }

type rows struct{ db *bbolt.DB }

func (r rows) View(read func(kv.Reader) error) error {
	return own(r.db.View(func(tx *bbolt.Tx) error { return read(transaction{tx.Bucket(bucket)}) }))
}

func (r rows) Update(write func(kv.Writer) error) error {
	tx, err := r.db.Begin(true)
	if err != nil {
		return own(err)
	}
	defer func() { _ = tx.Rollback() }() // if it is not committed
	if err := write(transaction{tx.Bucket(bucket)}); err != nil {
		return err
	}
	if err := tx.Commit(); err != nil {
		return &driver.UnknownOutcomeError{Err: err} // it may have reached the disk
	}
	return nil
}

// own gives an error of bbolt a kind that users can act on.
func own(err error) error {
	if errors.Is(err, bolterrors.ErrDatabaseNotOpen) {
		return store.ErrClosed
	}
	return err
}

// transaction implements [kv.Writer].
type transaction struct{ bucket *bbolt.Bucket }

func (t transaction) Get(key []byte) ([]byte, error) { return t.bucket.Get(key), nil }
func (t transaction) Put(key, value []byte) error    { return t.bucket.Put(key, value) }
func (t transaction) Delete(key []byte) error        { return t.bucket.Delete(key) }

func (t transaction) Scan(from, to []byte, descending bool, f func(key, value []byte) bool) error {
	c := t.bucket.Cursor()
	if !descending {
		for k, v := c.Seek(from); k != nil && bytes.Compare(k, to) < 0 && f(k, v); k, v = c.Next() {
			continue
		}
		return nil
	}
	before := c.Last
	if k, _ := c.Seek(to); k != nil {
		before = c.Prev
	}
	for k, v := before(); k != nil && bytes.Compare(k, from) >= 0 && f(k, v); k, v = c.Prev() {
		continue
	}
	return nil
}
