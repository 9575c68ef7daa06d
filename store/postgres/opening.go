package postgres

import (
	"errors"
	"strconv"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/deferred"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

// The opening is the statement with which a body's transaction asks for its state, limits its waits for locks, and
// reserves its message. Each further statement would cost the server more than the work that it does.

// tryReserve is 0 if another transaction has the advisory lock $1. Otherwise it has got the lock, or $1 is NULL.
const tryReserve = "CASE WHEN NOT pg_catalog.pg_try_advisory_xact_lock($1::bigint) THEN 0::bigint END"

var opening = newStateQuery(", "+tryReserve+", pg_catalog.set_config('lock_timeout', $2::text, true)", driver.Integer, driver.Text)

// newOpening returns the opening of a body. It reserves nothing unless [bodyRun.reserve] is called before it is sent.
func (t *Tx) newOpening() *pgsql.Statement {
	t.body.opening = t.store.ask(opening, func(row []any) {
		t.noteBodyState(row)
		t.body.noteReservation(row[stateColumns])
	})
	t.body.opening.Args = []any{nil, strconv.FormatInt(lockMilliseconds(t.store.options.BusyTimeout), 10)}
	return t.body.opening
}

// reserve returns the statement that tries to take an advisory lock, or nil if the opening will do that.
func (run *bodyRun) reserve(number int64) *pgsql.Statement {
	run.isMessageLocked = run.isMessageLocked || run.hasWaived
	if run.opening != nil && !run.opening.Done && run.opening.Args[0] == nil {
		run.opening.Args[0] = number
		return nil
	}
	return &pgsql.Statement{Text: "SELECT " + tryReserve, Args: []any{number}, Types: []driver.Type{driver.Integer}, OnRow: func(row []any) {
		run.noteReservation(row[0])
	}}
}

var _ deferred.Waiver = (*transaction)(nil)

// WaiveReservation implements [deferred.Waiver].
func (t *transaction) WaiveReservation() bool {
	if !errors.Is(t.failed, errMessageLocked) || t.body.hasWaived {
		return false
	}
	t.failed = nil
	t.body.isMessageLocked = false
	t.body.hasWaived = true
	return true
}

func (run *bodyRun) noteReservation(result any) {
	if result == int64(0) {
		run.isMessageLocked = true
	}
}
