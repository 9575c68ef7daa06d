package postgres

import (
	"context"
	"database/sql"
	"strings"
	"time"
	"weak"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/backend/pgconfig"
)

var errOtherDatabase = &countersign.MalformedError{Field: "database handle", Reason: "leads to another database than the store's"}

// An identity tells stores apart. Any store has the object ids of its database and of a table, but only one with work
// has an id. The zero identity is unknown.
type identity struct{ id, objects string }

func (i identity) contradicts(other identity) bool {
	if i.id != "" && other.id != "" {
		return i.id != other.id
	}
	return i.objects != "" && other.objects != "" && i.objects != other.objects
}

// checkDatabase compares the store's identity with the one that the handle sees, once. If either can't be read,
// the handle passes: the transaction's own statements report missing tables or rights.
func (d SQLStore) checkDatabase(ctx context.Context, pooled *sql.Conn) error {
	if _, ok := d.store.compared.Load(weak.Make(d.db)); ok {
		return nil
	}
	table := `"` + d.store.options.Schema + `".store`
	query := `SELECT coalesce((SELECT value FROM ` + table + ` WHERE name = 'id'), ''), oid::text || '/' || '` + table +
		`'::regclass::oid::text FROM pg_catalog.pg_database WHERE datname = current_database()`
	asking, cancel := d.store.bounded(ctx)
	defer cancel()
	var seen identity
	err := pooled.QueryRowContext(asking, query).Scan(&seen.id, &seen.objects)
	if err != nil && (asking.Err() != nil || isConnectionError(err)) {
		return d.store.readError(ctx, lostConnection(err), time.Now())
	}
	if err == nil && d.store.readIdentity(ctx, query).contradicts(seen) {
		return errOtherDatabase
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
	return e != nil && strings.HasPrefix(e.Code, "42")
}

// readIdentity returns the zero identity after a failure. It does not wait for the store's pool, which may be the
// handle's.
func (s *Store) readIdentity(ctx context.Context, query string) (own identity) {
	ctx, cancel := context.WithTimeout(ctx, pgconfig.ConnectTimeout)
	defer cancel()
	conn, err := s.shared.reading.Acquire(ctx)
	if err != nil {
		return own
	}
	defer conn.Release()
	_ = conn.QueryRow(ctx, query).Scan(&own.id, &own.objects)
	return own
}
