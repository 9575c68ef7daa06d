package postgres

import (
	"context"

	"github.com/jackc/pgx/v5"
)

// plainRows are the rows of a body's statement that can't end the transaction: see [isPlain]. The body needs the guard only if it
// takes the connection from them. Nothing can be sent on that while the rows are open, so the guard is set when they are closed.
type plainRows struct {
	pgx.Rows
	body *bodyTx

	isClosed     bool
	hasGivenConn bool
}

// Conn implements [pgx.Rows].
func (r *plainRows) Conn() *pgx.Conn {
	r.hasGivenConn = true
	if r.isClosed {
		r.Close()
	}
	return r.Rows.Conn()
}

// Close implements [pgx.Rows]. pgx also closes rows at their end and after an error, so the other methods call it then.
func (r *plainRows) Close() {
	r.Rows.Close()
	r.isClosed = true
	if r.hasGivenConn {
		r.hasGivenConn = false
		r.body.unbuffered(context.Background())
	}
}

// Next implements [pgx.Rows].
func (r *plainRows) Next() bool {
	hasRow := r.Rows.Next()
	if !hasRow {
		r.Close()
	}
	return hasRow
}

// Values implements [pgx.Rows].
func (r *plainRows) Values() ([]any, error) {
	values, err := r.Rows.Values()
	r.closeIfFailed()
	return values, err
}

// Scan implements [pgx.Rows].
func (r *plainRows) Scan(dest ...any) error {
	err := r.Rows.Scan(r.hideFrom(dest)...)
	r.closeIfFailed()
	return err
}

func (r *plainRows) closeIfFailed() {
	if r.Err() != nil {
		r.Close()
	}
}

// hideFrom returns the destinations of a scan. pgx would hand its own rows to a [pgx.RowScanner], so that one gets r instead.
func (r *plainRows) hideFrom(dest []any) []any {
	if len(dest) != 1 {
		return dest
	}
	if scanner, ok := dest[0].(pgx.RowScanner); ok {
		return []any{plainScanner{scanner, r}}
	}
	return dest
}

type plainScanner struct {
	scanner pgx.RowScanner
	rows    *plainRows
}

// ScanRow implements [pgx.RowScanner].
func (s plainScanner) ScanRow(rows pgx.Rows) error {
	s.rows.Rows = rows // those of a single row were not known before
	return s.scanner.ScanRow(s.rows)
}

// A plainRow is [plainRows] for QueryRow.
type plainRow struct {
	row  pgx.Row
	rows plainRows // has rows only if a [pgx.RowScanner] has seen them
}

// Scan implements [pgx.Row].
func (r *plainRow) Scan(dest ...any) error {
	err := r.row.Scan(r.rows.hideFrom(dest)...)
	if r.rows.Rows != nil {
		r.rows.Close()
	}
	return err
}
