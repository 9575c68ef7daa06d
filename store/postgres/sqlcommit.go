package postgres

import (
	"context"
	"slices"
	"strings"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

// A callersSession is the session of a caller's transaction. The server answers the COMMIT of a failed transaction with
// a rollback, and no error. pgx reports that, but other drivers, such as bun's, return nil. So on those the session
// finds out the id of its transaction, and the server can be asked for the outcome.
type callersSession struct {
	sqlSession
	id int64 // 0 on pgx, and until a request has written
}

// run implements [session]. Each request that writes ends with the release of its savepoint.
func (s *callersSession) run(ctx context.Context, statements ...*pgsql.Statement) error {
	last := len(statements) - 1
	if s.witness.conn != nil || s.id != 0 || last < 0 || !strings.HasPrefix(statements[last].Text, "RELEASE SAVEPOINT ") {
		return s.sqlSession.run(ctx, statements...)
	}
	ask := &pgsql.Statement{Text: "SELECT pg_catalog.txid_current_if_assigned()", Types: []driver.Type{driver.Integer}}
	ask.OnRow = func(row []any) { s.id, _ = row[0].(int64) }
	return s.sqlSession.run(ctx, slices.Insert(slices.Clone(statements), last, ask)...)
}

// isCommitted reports whether a caller's transaction is committed, given that its Commit has returned nil.
func (t *Tx) isCommitted() bool {
	s, ok := t.s.(*callersSession)
	if !ok || s.id == 0 {
		return true
	}
	ctx, cancel := context.WithTimeout(context.Background(), answerTimeout)
	defer cancel()
	conn, err := t.store.shared.confirming.Acquire(ctx)
	if err != nil {
		return false
	}
	defer conn.Release()
	var status string
	err = conn.QueryRow(ctx, "SELECT pg_catalog.txid_status($1::bigint)", s.id).Scan(&status)
	return err == nil && status == "committed"
}
