package postgres

import (
	"fmt"
	"strings"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/deferred"
)

var _ deferred.Tx = (*transaction)(nil)

// wrongAssumption is the name of a setting that does not exist. To ask for it is how a statement fails on a condition.
const wrongAssumption = "countersign: a cached row has changed, so the transaction is repeated"

func wasAssumedWrongly(err error) bool {
	e := serverError(err)
	return e != nil && strings.Contains(e.Message, wrongAssumption)
}

// CanDefer implements [deferred.Tx]. Above READ COMMITTED, the check would read an old snapshot. A clock of the user's can stand
// still, and then new rows could not be numbered by it.
func (t *transaction) CanDefer() bool {
	_, holdsWrites := t.s.(*bufferedSession)
	if !holdsWrites || t.body.isRepeated || t.store.options.Clock != nil {
		return false
	}
	return t.snapshot != nil && t.snapshot.server != 0 && !t.snapshot.hasSnapshot
}

// Defer implements [deferred.Tx]. It notes no change: it may insert nothing, and then the commit must still wait for a standby.
func (t *transaction) Defer(insert deferred.Insert) {
	checks := len(insert.Expected) + 1
	args := len(insert.Unless.Found.Values) + len(insert.Unless.LookUps.Values)
	for _, r := range insert.Expected {
		args += len(r.Found.Values) + len(r.LookUps.Values)
	}
	for _, w := range insert.Rows {
		args += w.Width
	}
	st := &statement{changes: make([]shape, 0, checks+len(insert.Rows)), args: make([]any, 0, args)}
	for _, r := range insert.Expected {
		st.addCheck(r, expected)
	}
	st.addCheck(insert.Unless, unless)
	st.changes, st.args = appendWrites(st.changes, st.args, insert.Rows)
	for i := range st.changes[checks:] {
		st.changes[checks+i].role = conditional
	}
	st.text = t.store.texts.writes(st.changes).sql
	t.queued = append(t.queued, st)
	t.wrote = true
}

// A role is what a shape does in the statement of a deferred insert.
type role uint8

const (
	expected    role = iota + 1 // a query
	unless                      // a query, behind the expected ones
	conditional                 // an insert
)

func (s *statement) addCheck(r *driver.Read, as role) {
	s.changes = append(s.changes, shape{of: r.Query, scalars: oneRow, top: true, role: as})
	s.args = append(s.args, r.Found.Values...)
	s.args = append(s.args, r.LookUps.Values...)
}

// check returns the condition that a query finds a given row.
func (b *builder) check(s shape) string {
	q := s.of.(*driver.Query)
	var wanted []string
	for _, c := range columnsOf(q.Table, q.Shown()) {
		wanted = append(wanted, b.parameter(typeNames[c.Type]))
	}
	return fmt.Sprintf("(SELECT %s FROM %s)", strings.Join(equals(q.Table, q.Shown(), wanted), " AND "), b.findOne(s))
}

// verdict returns the part of a WITH clause that decides a deferred insert.
func verdict(expectations []string, exception string) string {
	return fmt.Sprintf("verdict AS MATERIALIZED (SELECT pg_catalog.current_setting(CASE WHEN %s THEN 'lock_timeout' ELSE '%s' END) <> '' AND %s IS NOT TRUE AS wanted)",
		strings.Join(expectations, " AND "), wrongAssumption, exception)
}

const isWanted = "(SELECT wanted FROM verdict)"
