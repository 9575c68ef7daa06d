package postgres_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// newJobsOf returns the table as a store takes its rows by one connection string, and as a program inserts them by another.
func newJobsOf(t *testing.T, taker, program string) backendtest.NewJobs {
	s, err := open(t.Context(), taker)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, s.Close()) })
	return backendtest.NewJobs{Store: s, SQL: stdlib.OpenDBFromPool(callersPool(t, program)), Name: "countersign.new_jobs"}
}

// The program's session has all settings that could change the meaning of the table's trigger.
func TestStatementsOfNewJobs(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := suiteDatabase(t, serverDSN(t))
	program := dsn
	for name, value := range map[string]string{
		"standard_conforming_strings": "off", "session_replication_role": "replica", "search_path": "nowhere", "extra_float_digits": "-3",
		"DateStyle": "German", "IntervalStyle": "sql_standard", "TimeZone": "Asia/Tokyo",
	} {
		program = setting(program, name, value)
	}
	n := newJobsOf(t, dsn, program)
	n.Run(t)

	n.Exec(t, "INSERT INTO {table} (kind, payload, run_at) VALUES ('local', '1', '01.02.2130 09:00')")
	require.Empty(t, n.Take(t))
	assert.Equal(t, time.Date(2130, 2, 1, 0, 0, 0, 0, time.UTC), n.Jobs(t, "local")[0].NotBefore)
}

func TestStatementsOfNewJobsInTheDocs(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	admin := migratedDatabase(t, serverDSN(t))
	service := asRole(t, admin, hasGrants)
	block := func(text string) string {
		return strings.ReplaceAll(backendtest.BlockOfNewJobs(t, "../..", text), "TO shop", "TO {role}")
	}
	shop := asRole(t, admin, block("GRANT INSERT")+"GRANT ALL ON SCHEMA public TO {role}")
	n := newJobsOf(t, service, shop)

	n.Exec(t, "CREATE TABLE orders (id text PRIMARY KEY); "+block("COMMIT"))
	n.Exec(t, block("to_jsonb"))
	n.Exec(t, "INSERT INTO orders VALUES ('43')")
	_, err := n.SQL.ExecContext(t.Context(), "INSERT INTO orders VALUES ('schedule/1')")
	var refusal *pgconn.PgError
	require.ErrorAs(t, err, &refusal)
	assert.Equal(t, "id_is_not_reserved", refusal.ConstraintName)
	require.ErrorContains(t, adminExec(shop, "SELECT FROM countersign.new_jobs"), "permission denied")
	require.Equal(t, []string{"order-42", "43"}, n.TakeIDs(t, "send-invoice"))
	assert.JSONEq(t, `{"id": "43"}`, string(n.Jobs(t, "send-invoice")[1].Payload))

	require.NoError(t, adminExec(admin, strings.ReplaceAll(block("CREATE POLICY"), "{role}", roleOf(t, shop))))
	const insert = "INSERT INTO countersign.new_jobs (kind, tenant, event_store, payload) VALUES (%s, '1')"
	for _, values := range []string{"'send-invoice', 'us', NULL", "'send-invoice', NULL, NULL", "'refund', 'eu', NULL", "'send-invoice', 'eu', 'other'"} {
		require.ErrorContains(t, adminExec(shop, fmt.Sprintf(insert, values)), "row-level security", values)
	}
	n.Exec(t, fmt.Sprintf(insert, "'send-invoice', 'eu', ''"))
	require.NoError(t, adminExec(service, fmt.Sprintf(insert, "'refund', NULL, NULL")))
	assert.Len(t, n.TakeIDs(t, "refund"), 1)
	inEurope := countersign.Namespace{EventStore: "default", Name: "eu"}.Scope()
	page, err := n.Store.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: inEurope})
	require.NoError(t, err)
	assert.Len(t, page.Occurrences, 1)
}

func TestStatementsOfNewJobsByCopy(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := suiteDatabase(t, serverDSN(t))
	n := newJobsOf(t, dsn, dsn)
	copyRows := func(rows string) error {
		return callersPool(t, dsn).AcquireFunc(t.Context(), func(conn *pgxpool.Conn) error {
			_, err := conn.Conn().PgConn().CopyFrom(t.Context(), strings.NewReader(rows), "COPY countersign.new_jobs (kind, id, payload, delay) FROM STDIN (FORMAT csv)")
			return err
		})
	}
	require.ErrorContains(t, copyRows("copied,beside a bad one,1,\ncopied,bad,{,\n"), "json")
	require.NoError(t, copyRows("copied,b,1,\ncopied,a,1,1 hour\n"))
	require.Equal(t, []string{"b", "a"}, n.TakeIDs(t, "copied"))
	assert.NotZero(t, n.Jobs(t, "copied")[1].NotBefore)
}

func TestNewJobThatCommitsLateIsNotPassedOver(t *testing.T) {
	parallel(t)
	dsn := suiteDatabase(t, serverDSN(t))
	n := newJobsOf(t, dsn, dsn)
	const insert = "INSERT INTO countersign.new_jobs (kind, id, payload) VALUES ('job', $1, '1')"
	late, err := n.SQL.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	_, err = late.ExecContext(t.Context(), insert, "late")
	require.NoError(t, err)
	n.Exec(t, insert, "early")
	assert.Equal(t, []string{"early"}, n.TakeIDs(t, "job"))
	require.NoError(t, late.Commit())
	assert.Equal(t, []string{"early", "late"}, n.TakeIDs(t, "job"))
}

// A taker has read a row. Before it gets the lock, another row has that number.
func TestNewJobWithTheNumberOfAnotherIsNotLost(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := migratedDatabase(t, serverDSN(t))
	n := newJobsOf(t, dsn, dsn)
	n.Exec(t, "INSERT INTO {table} (kind, id, payload) VALUES ('job', 'withdrawn', '1')")
	other, err := n.SQL.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	_, err = other.ExecContext(t.Context(), "LOCK countersign.new_jobs IN EXCLUSIVE MODE")
	require.NoError(t, err)
	taken := make(chan error)
	go func() {
		_, err := port.Of(n.Store).(runner.NewJobs).TakeNewJobs(t.Context())
		taken <- err
	}()
	awaitLockWaits(t, dsn, 1)
	_, err = other.ExecContext(t.Context(), "DELETE FROM countersign.new_jobs; INSERT INTO countersign.new_jobs (number, kind, id, payload) VALUES (1, 'job', 'wanted', '1')")
	require.NoError(t, err)
	require.NoError(t, other.Commit())
	require.NoError(t, <-taken)
	assert.Equal(t, []string{"wanted"}, n.TakeIDs(t, "job"))
}

// The rows of several transactions are mixed, and each has more than a taker reads at once.
func TestTakersOfNewJobsKeepTheOrderOfEachTransaction(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	for name, connect := range map[string]func(t *testing.T, dsn string) string{
		"directly": func(_ *testing.T, dsn string) string { return dsn },
		"serializable": func(_ *testing.T, dsn string) string {
			return setting(dsn, "default_transaction_isolation", "serializable")
		},
		"pgbouncer": func(t *testing.T, dsn string) string { return inMode(ownPooler(t, dsn, byRoundRobin), "exec") },
	} {
		t.Run(name, func(t *testing.T) { raceTakers(t, connect(t, suiteDatabase(t, serverDSN(t)))) })
	}
}

func raceTakers(t *testing.T, dsn string) {
	const takers, programs, rows = 3, 2, 600
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var n backendtest.NewJobs
	var taking, inserting sync.WaitGroup
	for range takers {
		n = newJobsOf(t, dsn, dsn)
		table := port.Of(n.Store).(runner.NewJobs)
		taking.Go(func() {
			for ctx.Err() == nil {
				taken, err := table.TakeNewJobs(t.Context())
				assert.NoError(t, err)
				assert.Empty(t, taken.Refused)
				time.Sleep(time.Millisecond)
			}
		})
	}
	for key := range programs {
		inserting.Go(func() {
			const insert = "INSERT INTO countersign.new_jobs (kind, order_key, payload) SELECT 'job', %d, i FROM generate_series(1, %d) i"
			_, err := n.SQL.ExecContext(t.Context(), fmt.Sprintf(insert, key, rows))
			assert.NoError(t, err)
		})
	}
	inserting.Wait()
	require.Empty(t, n.Take(t))
	stop()
	taking.Wait()

	jobs := n.Jobs(t, "job")
	require.Len(t, jobs, programs*rows)
	seen := map[string]int{}
	for _, job := range jobs {
		seen[job.OrderKey]++
		require.Equal(t, fmt.Sprint(seen[job.OrderKey]), string(job.Payload))
	}
}

// A transaction that writes or locks a row would fail here.
func TestLookAtNewJobsOnlyReads(t *testing.T) {
	parallel(t)
	admin := migratedDatabase(t, serverDSN(t))
	service := asRole(t, admin, hasGrants)
	n := newJobsOf(t, service, admin)
	n.Exec(t, "REVOKE INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA countersign FROM "+roleOf(t, service))
	assert.Empty(t, n.Take(t))
}

func roleOf(t *testing.T, dsn string) string {
	config, err := pgx.ParseConfig(dsn)
	require.NoError(t, err)
	return config.User
}
