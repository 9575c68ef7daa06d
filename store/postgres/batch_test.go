package postgres_test

import (
	"context"
	"iter"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const insertAnswerOfB = `INSERT INTO countersign.answers (handler, message_id, body_sum, refused, answer, answered_at)
	VALUES ('h', 'b', '', 0, '', 0)`

// If the answers waited for the handler's first statement, a rival's answer could come and be pruned before them.
func TestBatchHoldsItsMessagesByTheirAnswersAlone(t *testing.T) {
	parallel(t)
	db, err := open(t.Context(), suiteDatabase(t, serverDSN(t)))
	require.NoError(t, err)
	defer func() { assert.NoError(t, db.Close()) }()

	const countLocks = "SELECT count(*) FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'advisory' AND mode = 'ExclusiveLock'"
	locks := -1
	messages := []once.Message{{Handler: "h", ID: "a"}, {Handler: "h", ID: "b"}}
	errs := once.DoAll(t.Context(), db, messages, func(ctx context.Context, tx *postgres.Tx, batch iter.Seq2[context.Context, int]) error {
		batch(func(context.Context, int) bool { return true })
		assert.ErrorContains(t, errorOf(db.Pool().Exec(t.Context(), "SET LOCAL lock_timeout = 1; "+insertAnswerOfB)), "55P03")
		return tx.PGX.QueryRow(ctx, countLocks).Scan(&locks)
	})
	assert.Equal(t, []error{nil, nil}, errs)
	assert.Zero(t, locks)
}

func TestMessageThatARivalHoldsFailsAloneInABatch(t *testing.T) {
	parallel(t)
	db, err := postgres.Open(t.Context(), suiteDatabase(t, serverDSN(t)), &postgres.Options{BusyTimeout: 200 * time.Millisecond})
	require.NoError(t, err)
	defer func() { assert.NoError(t, db.Close()) }()
	rival, err := db.Pool().Begin(t.Context())
	require.NoError(t, err)
	defer func() { assert.NoError(t, rival.Rollback(t.Context())) }()
	require.NoError(t, errorOf(rival.Exec(t.Context(), insertAnswerOfB)))

	messages := []once.Message{{Handler: "h", ID: "a"}, {Handler: "h", ID: "b"}, {Handler: "h", ID: "c"}}
	errs := once.DoAll(t.Context(), db, messages, func(_ context.Context, _ *postgres.Tx, batch iter.Seq2[context.Context, int]) error {
		batch(func(context.Context, int) bool { return true })
		return nil
	})
	assert.NoError(t, errs[0])
	assert.ErrorAs(t, errs[1], new(*store.BusyError))
	assert.NoError(t, errs[2])
}

func TestFullLockTableKeepsTheServersHint(t *testing.T) {
	const hint = "You might need to increase max_locks_per_transaction."
	err := postgres.Classify(&pgconn.PgError{SeverityUnlocalized: "ERROR", Code: "53200", Message: "out of shared memory", Hint: hint})
	assert.ErrorIs(t, err, countersign.ErrRetryable)
	assert.ErrorAs(t, err, new(*pgconn.PgError))
	assert.ErrorContains(t, err, hint)
}
