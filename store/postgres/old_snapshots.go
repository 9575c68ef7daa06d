package postgres

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

// oldestSnapshot finds the transaction id from which on the server keeps the deleted rows of this database. Every role can read these
// columns. A standby's feedback has no database, and a vacuum keeps no rows. An id that is still young means that little is written.
const oldestSnapshot = `SELECT id::text::bigint FROM (
	SELECT backend_xmin id FROM pg_catalog.pg_stat_activity
	WHERE (datname IS NULL OR datname = pg_catalog.current_database()) AND pid NOT IN (SELECT pid FROM pg_catalog.pg_stat_progress_vacuum)
	UNION ALL SELECT xmin FROM pg_catalog.pg_replication_slots) held
WHERE pg_catalog.age(id) > 8 ORDER BY pg_catalog.age(id) DESC LIMIT 1`

// OldestSnapshot returns a number that stays the same as long as one snapshot keeps the server from removing deleted rows, or 0 if
// none does. The engine looks for this method.
func (d database) OldestSnapshot(ctx context.Context) (id int64, err error) {
	err = d.s.read(ctx, func() *pgsql.Statement {
		return &pgsql.Statement{Text: oldestSnapshot, Types: []driver.Type{driver.Integer}, OnRow: func(row []any) { id = row[0].(int64) }}
	})
	return id, err
}

var _ inspect.OldSnapshotFinder = database{}

// holdersQuery lists all that keeps vacuum from removing the dead rows of this database, the oldest first. It never reads the text of
// a query, which can hold secrets.
//
//   - A transaction that has written holds its own id, also between statements, when it has no snapshot.
//   - Each new snapshot goes back to the oldest running transaction of the whole server. Such a snapshot is "inherited": it looks old
//     although it may have been taken a moment ago.
//   - A vacuum holds nothing back, and the other work of autovacuum, which has no role, ends by itself. A parallel worker has its
//     leader's snapshot. A standby's feedback has no database.
//   - The slot of a logical subscriber holds only the catalogue back, with catalog_xmin.
//
// Of another role's connection, a role without pg_read_all_stats sees the ids, the pid, the role and the application.
const holdersQuery = `WITH activity AS MATERIALIZED (
	SELECT pid, leader_pid, datname, usesysid, usename, application_name, client_addr, state, xact_start, backend_xid, backend_xmin
	FROM pg_catalog.pg_stat_activity
), holders AS (
	SELECT CASE WHEN datname IS NULL THEN '` + inspect.StandbyHolder + `' ELSE '` + inspect.ConnectionHolder + `' END AS holder,
		''::text AS name, pid, usename::text AS role, application_name AS application, pg_catalog.host(client_addr) AS client, state,
		xact_start AS since, id, is_own
	FROM activity, LATERAL (VALUES (backend_xid, true), (backend_xmin, false)) held (id, is_own)
	WHERE (datname IS NULL OR datname = pg_catalog.current_database()) AND usesysid IS NOT NULL AND leader_pid IS NULL
		AND pid <> pg_catalog.pg_backend_pid() AND pid NOT IN (SELECT pid FROM pg_catalog.pg_stat_progress_vacuum)
	UNION ALL
	SELECT '` + inspect.SlotHolder + `', slot_name::text, active_pid, NULL, NULL, NULL, CASE WHEN active THEN 'active' ELSE 'inactive' END, NULL, xmin, false
	FROM pg_catalog.pg_replication_slots
	UNION ALL
	SELECT '` + inspect.PreparedHolder + `', gid, NULL, owner::text, NULL, NULL, NULL, prepared, transaction, true
	FROM pg_catalog.pg_prepared_xacts WHERE database = pg_catalog.current_database()
)
SELECT holder, name, coalesce(pid, 0)::bigint, coalesce(role, ''), coalesce(application, ''), coalesce(client, ''), coalesce(state, ''),
	coalesce((extract(epoch FROM since) * 1e6)::bigint, 0), (extract(epoch FROM pg_catalog.clock_timestamp()) * 1e6)::bigint,
	pg_catalog.age(id)::bigint,
	(NOT is_own AND (EXISTS (SELECT FROM activity WHERE backend_xid = id) OR EXISTS (SELECT FROM pg_catalog.pg_prepared_xacts WHERE transaction = id)))::int::bigint,
	(SELECT coalesce(sum(pg_catalog.pg_stat_get_dead_tuples(t.oid)), 0)::bigint FROM pg_catalog.pg_class t WHERE t.relname = ANY ($2::text[]::name[]) AND ` + plainTables + `)
FROM holders WHERE id IS NOT NULL
ORDER BY pg_catalog.age(id) DESC, is_own DESC, since, pid`

var holderColumns = []driver.Type{
	driver.Text, driver.Text, driver.Integer, driver.Text, driver.Text, driver.Text, driver.Text,
	driver.Integer, driver.Integer, driver.Integer, driver.Integer, driver.Integer,
}

const insufficientPrivilege = "42501"

// The limits of [snapshotHolder.isHarmful]. docs/reference/telemetry.md has them too.
const (
	minDeadRows = 500

	longHold         = time.Minute
	someTransactions = 100

	shortHold        = 5 * time.Second
	manyTransactions = 10_000

	// A standby reports its oldest snapshot only every 10 seconds by default, so on a busy server a healthy one is far behind too.
	standbyTransactions = 100_000
)

// A snapshotHolder is a row of [holdersQuery].
type snapshotHolder struct {
	inspect.OldSnapshot
	now         time.Time // the server's
	isInherited bool
	deadRows    int64 // of the store
}

// isHarmful tells a snapshot that an operator should know of from those that every busy server has. The transactions are those of the
// whole server, so only dead rows show that this store is affected.
func (h snapshotHolder) isHarmful() bool {
	isAgeKnown := !h.Since.IsZero()
	age := h.now.Sub(h.Since)
	switch {
	case h.deadRows < minDeadRows:
		return false
	case h.Holder == inspect.StandbyHolder || h.Holder == inspect.SlotHolder:
		return !h.isInherited && h.Transactions >= standbyTransactions
	case isAgeKnown && age >= longHold:
		return h.Transactions >= someTransactions
	case h.isInherited, isAgeKnown && age < shortHold:
		return false
	}
	return h.Transactions >= manyTransactions
}

// FindOldSnapshot implements [inspect.OldSnapshotFinder].
func (d database) FindOldSnapshot(ctx context.Context) (*inspect.OldSnapshot, error) {
	holders, err := d.s.listSnapshotHolders(ctx)
	if refusal := serverError(err); refusal != nil && refusal.Code == insufficientPrivilege { // the views were revoked
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return firstHarmful(holders), nil
}

func firstHarmful(holders []snapshotHolder) *inspect.OldSnapshot {
	for _, h := range holders {
		if h.isHarmful() {
			return &h.OldSnapshot
		}
	}
	return nil
}

func (s *Store) listSnapshotHolders(ctx context.Context) (holders []snapshotHolder, err error) {
	err = s.read(ctx, func() *pgsql.Statement {
		holders = nil
		return &pgsql.Statement{
			Text:  holdersQuery,
			Args:  []any{s.options.Schema, namesOfTables(engine.Tables())},
			Types: holderColumns,
			OnRow: func(row []any) { holders = append(holders, holderOf(row)) },
		}
	})
	return holders, err
}

func holderOf(row []any) snapshotHolder {
	h := snapshotHolder{
		OldSnapshot: inspect.OldSnapshot{
			Holder:       row[0].(string),
			Name:         row[1].(string),
			PID:          int(row[2].(int64)),
			Role:         row[3].(string),
			Application:  row[4].(string),
			Client:       row[5].(string),
			State:        row[6].(string),
			Transactions: row[9].(int64),
		},
		now:         time.UnixMicro(row[8].(int64)),
		isInherited: row[10].(int64) != 0,
		deadRows:    row[11].(int64),
	}
	if since := row[7].(int64); since != 0 {
		h.Since = time.UnixMicro(since).UTC()
	}
	return h
}
