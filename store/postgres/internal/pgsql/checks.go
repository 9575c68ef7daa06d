package pgsql

import (
	"fmt"
	"strings"

	"github.com/countersign/countersign/store/driver"
)

// # Checks inside a statement
//
// A deferred insert, a tried insert and a claim's condition are decided on rows that may have changed since. This file
// builds the SQL that checks those rows in the statement that writes. Plain SQL can't raise an error, so a failed
// [assertion] reads a setting that does not exist.

// check returns the condition that a query finds a given row. For a [deferred.Duplicate], an erased one will do too.
func (b *builder) check(s shape) string {
	q := s.of.(*driver.Query)
	orErased := ""
	if s.role == unless {
		orErased = " OR " + equals(q.Table, q.Shown()[:1], []string{b.parameter(typeNames[driver.Bytes])})[0]
	}
	var wanted []string
	for _, c := range columnsOf(q.Table, q.Shown()) {
		wanted = append(wanted, b.parameter(typeNames[c.Type]))
	}
	return fmt.Sprintf("(SELECT %s%s FROM %s)", strings.Join(equals(q.Table, q.Shown(), wanted), " AND "), orErased, b.findOne(s))
}

// WrongAssumption appears in the error of a statement whose check has failed. It is the name of a setting that does not
// exist, which the statement reads in order to fail.
const WrongAssumption = "countersign: a cached row has changed, so the transaction is repeated"

// assertion returns an SQL condition that is true if all expectations hold, and otherwise fails the statement with
// [WrongAssumption].
func assertion(expectations []string) string {
	return "pg_catalog.current_setting(CASE WHEN " + strings.Join(expectations, " AND ") + assertionEnd
}

const assertionEnd = " THEN 'lock_timeout' ELSE '" + WrongAssumption + "' END) IS NOT NULL"

// restoringAssertion returns the form of a statement whose assertion also restores the planner's settings, or "" if it
// has none. By the time that runs, the statement has its plan.
func restoringAssertion(sql string, p Planning) string {
	before, after, found := strings.Cut(sql, assertionEnd)
	if !found || p == AnyPlan {
		return ""
	}
	return before + assertionEnd + " AND pg_catalog.num_nulls(" + PlannerSettings[p].Restore + ") = 0" + after
}

// verdict returns the part of a WITH clause that decides whether a deferred insert writes. It asserts the expectations,
// and its column wanted is false if the exception finds a duplicate.
func verdict(expectations []string, exception string) string {
	return fmt.Sprintf("verdict AS MATERIALIZED (SELECT %s AND %s IS NOT TRUE AS wanted)", assertion(expectations), exception)
}

const (
	isWanted      = "(SELECT wanted FROM verdict)"
	selectVerdict = "SELECT CASE WHEN wanted THEN 1::bigint ELSE 0::bigint END FROM verdict"
)

// TryNotify returns an SQL expression that sends a notification if it gets an advisory lock, and is NULL otherwise. Its
// three parameters are the lock, the channel and the payload. first is the number of the first.
func TryNotify(first int) string {
	return fmt.Sprintf("CASE WHEN pg_catalog.pg_try_advisory_xact_lock($%d::bigint)"+
		" THEN pg_catalog.pg_notify($%d::text, $%d::text)::text END", first, first+1, first+2)
}

// try builds the text of a tried insert. The first insert finds out through ON CONFLICT whether its key is taken, and
// the other writes depend on it. A look-up of that key would cost the server more than the insert does.
func (b *builder) try(checks, writes []shape, notifies bool) *text {
	const always = "CASE WHEN true THEN "
	conditions := []string{"true"}
	for _, s := range checks {
		conditions = append(conditions, b.check(s))
	}
	first := b.change(writes[0], always+strings.Join(conditions, " AND ")+" END")
	sql := "WITH tried AS (" + first + " ON CONFLICT DO NOTHING RETURNING 1)"
	const isInserted = "EXISTS (SELECT FROM tried)"
	second := b.change(writes[1], isInserted) // parameters are numbered in the order of the writes
	for i, s := range writes[2:] {
		sql += fmt.Sprintf(",\np%d AS (%s)", i, b.change(s, isInserted))
	}
	made := &text{sql: sql + "\n" + second + " RETURNING 1::bigint"}
	if notifies {
		made.sql += ", " + TryNotify(b.n+1)
	}
	if b.planning != AnyPlan {
		restores := "CASE WHEN pg_catalog.num_nulls(" + PlannerSettings[b.planning].Restore + ") = 0 THEN "
		made.restoring = strings.Replace(made.sql, always, restores, 1)
	}
	return made
}
