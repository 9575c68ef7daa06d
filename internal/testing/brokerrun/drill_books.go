package brokerrun

import (
	"context"
	"slices"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
)

// The table of the handlers. It has no constraint that could hide a second row.
const (
	createEntries = `CREATE TABLE entries (position bigserial, consumer text, key text, number int, kind text, pid int)`
	insertEntry   = `INSERT INTO entries (consumer, key, number, kind, pid) VALUES ($1, $2, $3, $4, $5)`
)

// The lock with which the drill holds chosen messages up. The sequence counts the failures there, whatever rolls back.
const (
	createFailures = `CREATE SEQUENCE failures MINVALUE 0`
	countFailures  = `SELECT last_value FROM failures`
	takeLock       = `SELECT pg_advisory_lock(4711)`
	waitAtLock     = `SELECT pg_advisory_xact_lock_shared(4711)`
	tryLock        = `SELECT CASE WHEN pg_try_advisory_xact_lock_shared(4711) THEN true ELSE nextval('failures') < 0 END`
	countWaiters   = `SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objid = 4711 AND NOT granted`
)

// A message is what a client gives to the web process.
type message struct {
	key string
	order
}

// kind alternates, so that the order of a key depends on the order across kinds.
func (m message) kind() string {
	if m.Number%2 == 0 {
		return kindPlaced
	}
	return kindCancelled
}

// An entry is the effect of one message in one consumer.
type entry struct {
	Consumer string
	Key      string
	Number   int
	Kind     string
}

// entriesOf returns the entries that the messages must cause in a consumer.
func entriesOf(sent []message, consumer string) []entry {
	var entries []entry
	for _, m := range sent {
		if m.FailsIn != consumer {
			entries = append(entries, entry{Consumer: consumer, Key: m.key, Number: m.Number, Kind: m.kind()})
		}
	}
	return entries
}

// books compare what the clients have sent with what the handlers have written. They trust none of the library's
// records: the messages are in the memory of the test's process, and the entries are read with plain SQL.
type books struct {
	pool *pgxpool.Pool

	mu   sync.Mutex
	sent []message // that the web process has accepted; those of one key are in their order
}

func openBooks(t *testing.T, dsn string) *books {
	t.Helper()
	pool, err := pgxpool.New(t.Context(), dsn)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	_, err = pool.Exec(t.Context(), createEntries+";"+createFailures)
	require.NoError(t, err)
	return &books{pool: pool}
}

// lock holds up the orders with FailsAtLock or WaitsAtLock, until unlock is called or the database ends.
func (b *books) lock(t *testing.T) (unlock func()) {
	t.Helper()
	pooled, err := b.pool.Acquire(t.Context())
	require.NoError(t, err)
	conn := pooled.Hijack()
	_, err = conn.Exec(t.Context(), takeLock)
	require.NoError(t, err)
	return func() { _ = conn.Close(t.Context()) } // the database may be gone
}

// count returns the number that a query selects.
func (b *books) count(ctx context.Context, query string) (count int, err error) {
	err = b.pool.QueryRow(ctx, query).Scan(&count)
	return count, err
}

func (b *books) add(sent ...message) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.sent = append(b.sent, sent...)
}

func (b *books) sentSoFar() []message {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.sent)
}

// readEntries returns the entries of a consumer, oldest first.
func (b *books) readEntries(ctx context.Context, consumer string) ([]entry, error) {
	rows, _ := b.pool.Query(ctx, `SELECT consumer, key, number, kind FROM entries WHERE consumer = $1 ORDER BY position`, consumer)
	return pgx.CollectRows(rows, pgx.RowToStructByPos[entry])
}

// findMissing returns the entries of the messages that are not written yet.
func (b *books) findMissing(ctx context.Context, sent []message) ([]entry, error) {
	var missing []entry
	for _, consumer := range consumers {
		written, err := b.readEntries(ctx, consumer)
		if err != nil {
			return nil, err
		}
		isWritten := map[entry]bool{}
		for _, e := range written {
			isWritten[e] = true
		}
		missing = append(missing, slices.DeleteFunc(entriesOf(sent, consumer), func(e entry) bool { return isWritten[e] })...)
	}
	return missing, nil
}

// countEntries returns how many entries a consumer has written.
func (b *books) countEntries(ctx context.Context, consumer string) (count int, err error) {
	err = b.pool.QueryRow(ctx, `SELECT count(*) FROM entries WHERE consumer = $1`, consumer).Scan(&count)
	return count, err
}

// findLatestWriter returns the id of the process that has written the latest entry of [Shipping].
func (b *books) findLatestWriter(ctx context.Context) (pid int, err error) {
	err = b.pool.QueryRow(ctx, `SELECT pid FROM entries WHERE consumer = $1 ORDER BY position DESC LIMIT 1`, Shipping).Scan(&pid)
	return pid, err
}

// check requires that a consumer has written one entry for each message, and no other.
func (b *books) check(t *testing.T, consumer string, isOrdered bool) {
	t.Helper()
	entries, err := b.readEntries(t.Context(), consumer)
	require.NoError(t, err)
	written := numbersByKey(entries)
	sent := numbersByKey(entriesOf(b.sentSoFar(), consumer))
	for key, numbers := range written {
		require.Equal(t, sent[key], slices.Sorted(slices.Values(numbers)), "%s has lost or doubled messages of %s", consumer, key)
		if isOrdered {
			require.Equal(t, sent[key], numbers, "%s has handled the messages of %s out of order", consumer, key)
		}
	}
	require.Len(t, written, len(sent), "keys that %s has handled", consumer)
}

func numbersByKey(entries []entry) map[string][]int {
	numbers := map[string][]int{}
	for _, e := range entries {
		numbers[e.Key] = append(numbers[e.Key], e.Number)
	}
	return numbers
}
