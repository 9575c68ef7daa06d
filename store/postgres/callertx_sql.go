package postgres

import (
	"context"
	sqldriver "database/sql/driver"
	"strings"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
	"github.com/jackc/pgx/v5"
)

// A callersSession is the session of a caller's *sql.Tx. The server answers the COMMIT of a failed transaction with
// a rollback, and no error. pgx reports that, but other drivers, such as bun's, return nil. So on those the session
// finds out the id of its transaction, and the server can be asked for the outcome.
type callersSession struct {
	sqlSession
	id int64 // 0 on pgx, and until a request has written

	takesBatches bool // the transaction is on a [connector], which has taken a [batchOffer]
}

// run implements [session].
func (s *callersSession) run(ctx context.Context, statements ...*pgsql.Statement) error {
	if len(statements) < 2 || !s.takesBatches && statements[0].Text != setRequestSavepoint {
		return s.runSingly(ctx, statements)
	}
	offer := &batchOffer{statements: statements}
	err := s.runEach(context.WithValue(ctx, offeredBatch{}, offer), []*pgsql.Statement{{Text: statements[0].Text}})
	if offer.conn != nil {
		s.takesBatches = true
		s.witness.conn = offer.conn
		return offer.err
	}
	if err != nil {
		return err
	}
	statements[0].Done = true
	return s.runSingly(ctx, statements[1:])
}

// A batchOffer lets the driver of [OpenDB] send several statements in one round trip, which a *sql.Tx can't ask for. It
// travels in the context of the first statement, and a [driverConn] sends the whole batch in place of that. Until one
// is taken, offers go only with a request's SAVEPOINT, which other drivers then send alone.
type batchOffer struct {
	statements []*pgsql.Statement
	conn       *pgx.Conn // the connection that has sent the statements, or nil
	err        error
}

// offeredBatch is the context key of a *batchOffer.
type offeredBatch struct{}

// send sends the offered statements. The caller holds the lock of database/sql on conn.
func (o *batchOffer) send(ctx context.Context, conn *pgx.Conn) (sqldriver.Result, error) {
	o.conn = conn
	if o.err = (pgxSession{conn}).run(ctx, o.statements...); o.err != nil {
		return nil, o.err
	}
	return sqldriver.ResultNoRows, nil
}

// runSingly sends one statement after the other. Each request that writes ends with the release of its savepoint.
func (s *callersSession) runSingly(ctx context.Context, statements []*pgsql.Statement) error {
	last := len(statements) - 1
	if s.witness.conn != nil || s.id != 0 || last < 0 || !strings.HasPrefix(statements[last].Text, "RELEASE SAVEPOINT ") {
		return s.sqlSession.run(ctx, statements...)
	}
	if err := s.sqlSession.run(ctx, statements[:last]...); err != nil {
		return err
	}
	if s.witness.conn != nil { // one of those statements has shown it
		return s.sqlSession.run(ctx, statements[last])
	}
	ask := &pgsql.Statement{Text: "SELECT pg_catalog.txid_current_if_assigned()", Types: []driver.Type{driver.Integer}}
	ask.OnRow = func(row []any) { s.id, _ = row[0].(int64) }
	return s.sqlSession.run(ctx, ask, statements[last])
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
