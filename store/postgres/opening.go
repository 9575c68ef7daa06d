package postgres

import (
	"slices"
	"strconv"

	"github.com/countersign/countersign/store/driver"
)

// The opening is the statement with which a body's transaction asks for its state, limits its waits for locks, and
// reserves its message. Each further statement would cost the server more than the work that it does.

// tryReserve is 1 if it has got the advisory lock $1, 0 if another transaction has it, and NULL if $1 is NULL.
const tryReserve = "pg_catalog.pg_try_advisory_xact_lock($1::bigint)::integer::bigint"

const selectOpening = selectState + ",\n" + tryReserve + ", pg_catalog.set_config('lock_timeout', $2::text, true)"

var openingTypes = append(slices.Clip(stateTypes), driver.Integer, driver.Text)

// newOpening returns the opening of a body. It reserves nothing unless [bodyRun.reserve] is called before it is sent.
func (t *Tx) newOpening() *statement {
	limit := strconv.FormatInt(lockMilliseconds(t.store.options.BusyTimeout), 10)
	t.body.opening = &statement{text: selectOpening, args: []any{nil, limit}, types: openingTypes, onRow: func(row []any) {
		t.noteBodyState(row)
		t.body.noteReservation(row[len(stateTypes)])
	}}
	return t.body.opening
}

// reserve returns the statement that tries to take an advisory lock, or nil if the opening will do that.
func (run *bodyRun) reserve(number int64) *statement {
	if run.opening != nil && !run.opening.done && run.opening.args[0] == nil {
		run.opening.args[0] = number
		return nil
	}
	return &statement{text: "SELECT " + tryReserve, args: []any{number}, types: []driver.Type{driver.Integer}, onRow: func(row []any) {
		run.noteReservation(row[0])
	}}
}

func (run *bodyRun) noteReservation(result any) {
	if result == int64(0) {
		run.isMessageLocked = true
	}
}
