package postgres

import (
	"context"
	"database/sql"
	"errors"
	"runtime"
	"strings"
	"sync"
	"time"
	"weak"

	"github.com/countersign/countersign"
)

// A pairing is a store and a handle. Callers make a new [SQLStore] of them for each message.
type pairing struct {
	store weak.Pointer[Store]
	db    weak.Pointer[sql.DB]
}

// compared has the pairings that need no further check, until their handles are collected.
var compared sync.Map

var errOtherDatabase = &countersign.MalformedError{Field: "database handle", Reason: "leads to another database than the store's"}

// checkDatabase compares the store's id with the one that the handle sees, once. If either can't be read,
// the handle passes: the transaction's own statements report missing tables or rights.
func (d SQLStore) checkDatabase(ctx context.Context, pooled *sql.Conn) error {
	key := pairing{weak.Make(d.store), weak.Make(d.db)}
	if _, ok := compared.Load(key); ok {
		return nil
	}
	query := `SELECT value FROM "` + d.store.options.Schema + `".store WHERE name = 'id'`
	asking, cancel := d.store.bounded(ctx)
	defer cancel()
	var seen string
	err := pooled.QueryRowContext(asking, query).Scan(&seen)
	if err != nil && (asking.Err() != nil || isConnectionError(err)) {
		return d.store.readError(ctx, lostConnection(err), time.Now())
	}
	if err == nil {
		own := d.store.readID(ctx, query)
		if own != "" && own != seen {
			return errOtherDatabase
		}
	}
	if ctx.Err() == nil && (err == nil || isAbsent(err)) {
		compared.Store(key, true)
		runtime.AddCleanup(d.db, func(key pairing) { compared.Delete(key) }, key)
	}
	return nil
}

// isAbsent reports whether another attempt would not find the id either. Class 42 has missing tables and rights.
func isAbsent(err error) bool {
	e := answer(err)
	return errors.Is(err, sql.ErrNoRows) || e != nil && strings.HasPrefix(e.Code, "42")
}

// readID returns "" after a failure. It does not wait for the store's pool, which may be the handle's.
func (s *Store) readID(ctx context.Context, query string) (id string) {
	ctx, cancel := context.WithTimeout(ctx, connectIn)
	defer cancel()
	conn, err := s.reading.acquire(ctx)
	if err != nil {
		return ""
	}
	defer conn.Release()
	_ = conn.QueryRow(ctx, query).Scan(&id)
	return id
}
