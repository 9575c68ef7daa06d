package postgres_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/require"
)

// Two processes with different policies delete the first answers of a handler at the same time, in different places. The time up to which
// answers are deleted must be the later one, or the second message is handled again.
func TestPruningWithTwoPolicies(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	ctx := t.Context()
	db, err := open(ctx, suiteDatabase(t, serverDSN(t)))
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	now := time.Now()
	deliver := func(id string, age time.Duration) error {
		m := once.Message{Handler: "h", ID: id, PublishedAt: now.Add(-age)}
		_, err := once.Do(ctx, db, m, func(context.Context, *postgres.Tx) (int, error) { return 1, nil })
		return err
	}
	exec := func(sql string) {
		_, err := db.Pool().Exec(ctx, sql)
		require.NoError(t, err)
	}
	require.NoError(t, deliver("a", 48*time.Hour))
	require.NoError(t, deliver("b", 2*time.Hour))
	exec("UPDATE countersign.answers SET answered_at = published_at")

	blocker, err := db.Pool().Begin(ctx)
	require.NoError(t, err)
	_, err = blocker.Exec(ctx, "INSERT INTO countersign.answers (handler, message_id, body_sum, refused, answer, answered_at) VALUES ('h', '', '', 0, '', 0)")
	require.NoError(t, err)
	done := make(chan error)
	for i, p := range []struct {
		place string
		age   time.Duration
	}{{`{"pass":1,"name":"h","second":"a"}`, time.Hour}, {`{"pass":1}`, 24 * time.Hour}} {
		exec("INSERT INTO countersign.store (name, value) VALUES ('retention', '" + p.place + "') ON CONFLICT (name) DO UPDATE SET value = excluded.value")
		go func() {
			_, err := db.Prune(ctx, retention.Policy{Answers: p.age})
			done <- err
		}()
		awaitLockWaits(t, dsnOf(db), i+1)
	}
	require.NoError(t, blocker.Rollback(ctx))
	require.NoError(t, <-done)
	require.NoError(t, <-done)
	require.ErrorAs(t, deliver("b", 2*time.Hour), new(*countersign.RetentionGapError))
}
