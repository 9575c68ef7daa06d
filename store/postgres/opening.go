package postgres

import (
	"errors"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/deferred"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

// The opening is the statement with which a body's transaction asks for its state, limits its waits for locks and
// perhaps its idle time, and reserves its message. Each further statement would cost the server more than the work that
// it does.

// tryReserve is 0 if another transaction has the advisory lock $1. Otherwise it has got the lock, or $1 is NULL.
const tryReserve = "CASE WHEN NOT pg_catalog.pg_try_advisory_xact_lock($1::bigint) THEN 0::bigint END"

const openingColumns = ", " + tryReserve + ", " + showIdleLimit + ", pg_catalog.set_config('lock_timeout', $2::text, true)"

var (
	opening       = newStateQuery(openingColumns, driver.Integer, driver.Text)
	leasedOpening = newStateQuery(openingColumns+", "+shortenIdleLimit("$3"), driver.Integer, driver.Text)
)

// newOpening returns the opening of a body. It reserves nothing unless [bodyRun.reserve] is called before it is sent.
func (t *Tx) newOpening() *pgsql.Statement {
	run := t.body
	query := opening
	args := []any{nil, formatTimeout(t.store.options.BusyTimeout)}
	if !run.leasedUntil.IsZero() {
		query = leasedOpening
		args = append(args, formatTimeout(run.leasedIdleLimit()))
	}
	run.opening = t.store.ask(query, func(row []any) {
		t.noteBodyState(row)
		run.noteReservation(row[stateColumns])
		run.serverIdleLimit = parseTimeout(row[stateColumns+1])
	})
	run.opening.Args = args
	return run.opening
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
