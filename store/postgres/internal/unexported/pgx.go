package unexported

import "github.com/jackc/pgx/v5"

// Tracers returns the fields of a connection that hold its tracers. Either can be nil. pgx takes a tracer only when it connects.
func Tracers(conn *pgx.Conn) (*pgx.QueryTracer, *pgx.PrepareTracer) {
	return address[pgx.QueryTracer](conn, "queryTracer"), address[pgx.PrepareTracer](conn, "prepareTracer")
}
