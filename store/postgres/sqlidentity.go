package postgres

import (
	"context"
	"database/sql"
	"errors"
	"strings"
	"time"
	"weak"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/backend/pgconfig"
)

var errOtherDatabase = &countersign.MalformedError{Field: "database handle", Reason: "leads to another database than the store's"}

// checkDatabase compares the store's id with the one that the handle sees, once. If either can't be read,
// the handle passes: the transaction's own statements report missing tables or rights.
func (d SQLStore) checkDatabase(ctx context.Context, pooled *sql.Conn) error {
	if _, ok := d.store.compared.Load(weak.Make(d.db)); ok {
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
		d.store.noteCompared(d.db)
	}
	return nil
}

// noteCompared remembers a handle that needs no further check, and forgets those that were collected.
// The store keeps them, because callers make a new [SQLStore] for each message.
func (s *Store) noteCompared(db *sql.DB) {
	for key := range s.compared.Range {
		if key.(weak.Pointer[sql.DB]).Value() == nil {
			s.compared.Delete(key)
		}
	}
	s.compared.Store(weak.Make(db), true)
}

// isAbsent reports whether another attempt would not find the id either. Class 42 has missing tables and rights.
func isAbsent(err error) bool {
	e := serverError(err)
	return errors.Is(err, sql.ErrNoRows) || e != nil && strings.HasPrefix(e.Code, "42")
}

// readID returns "" after a failure. It does not wait for the store's pool, which may be the handle's.
func (s *Store) readID(ctx context.Context, query string) (id string) {
	ctx, cancel := context.WithTimeout(ctx, pgconfig.ConnectTimeout)
	defer cancel()
	conn, err := s.shared.reading.Acquire(ctx)
	if err != nil {
		return ""
	}
	defer conn.Release()
	_ = conn.QueryRow(ctx, query).Scan(&id)
	return id
}
