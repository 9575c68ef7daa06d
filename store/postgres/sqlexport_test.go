package postgres

import "github.com/jackc/pgx/v5"

// HideTracerField makes pgx look like a release without the field that the statement hook needs, until restore is called.
func HideTracerField() (restore func()) {
	before := findTracers
	findTracers = func(*pgx.Conn) (*pgx.QueryTracer, *pgx.PrepareTracer) { return nil, nil }
	return func() { findTracers = before }
}

// TracesProtocol reports whether the fuse of a body's transaction is armed.
func (t *SQLTx) TracesProtocol() bool { return t.body.fuse.frontend != nil }
