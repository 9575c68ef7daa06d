package postgres_test

import (
	"context"
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// openDeferring returns a store that defers the jobs of the trigger "ship". The id "1" is stored with the payload 1.
func openDeferring(t *testing.T, dsn string) *countedStore {
	t.Helper()
	s := openCounted(t, dsn, "")
	require.Equal(t, 3, s.roundTripsOfMessage(t))
	return s
}

func (s *countedStore) sales(t *testing.T) (n int) {
	t.Helper()
	require.NoError(t, s.Pool().QueryRow(t.Context(), "SELECT count(*) FROM countersign.sales").Scan(&n))
	return n
}

// After a deferred insert has failed, the handler's statements fail, and one such as MustExec of sqlx panics.
func TestPanicAfterAFailedInsertDoesNotCount(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	s := openDeferring(t, suiteDatabase(t, serverDSN(t)))
	runs := 0
	handle := func(statement string) error {
		return s.handle(t, statement, func(ctx context.Context, tx *postgres.Tx) error {
			runs++
			_ = tx.Record(ctx, "ship", "1", "another payload")
			if _, err := tx.PGX.Exec(ctx, statement, 2); err != nil {
				panic(err)
			}
			return nil
		})
	}
	require.NotPanics(t, func() { assert.NoError(t, handle(insertSaleOf)) })
	assert.Equal(t, 2, runs)
	assert.Panics(t, func() { _ = handle("SELECT $1::int / 0") }, "the handler's own")
	assert.Equal(t, 4, runs)
}

// An import has used up its stream in the first run.
func TestSecondRunCommitsOnlyIfItHasSeenTheConflict(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	s := openDeferring(t, suiteDatabase(t, serverDSN(t)))
	type handler = func(context.Context, *postgres.Tx) error
	ignoring := func(id string, payload any) handler {
		return func(ctx context.Context, tx *postgres.Tx) error {
			_ = tx.Record(ctx, "ship", id, payload)
			return nil
		}
	}
	for name, tt := range map[string]struct {
		second  handler
		commits bool
	}{
		"sees it":                {second: ignoring("1", "another payload"), commits: true},
		"skips the record":       {second: func(context.Context, *postgres.Tx) error { return nil }},
		"sees another conflict":  {second: ignoring("2", "another payload")},
		"records a duplicate":    {second: ignoring("1", 1)},
		"refuses an empty input": {second: func(context.Context, *postgres.Tx) error { return once.Refuse(assert.AnError) }},
	} {
		for _, writesLast := range []bool{false, true} {
			id := name + strconv.FormatBool(writesLast)
			before := s.sales(t)
			runs := 0
			err := s.handle(t, id, func(ctx context.Context, tx *postgres.Tx) error {
				if runs++; runs > 1 {
					return tt.second(ctx, tx)
				}
				err := errors.Join(tx.Record(ctx, "ship", id, 1), tx.Record(ctx, "ship", "1", "another payload"))
				if writesLast && err == nil {
					_, err = tx.PGX.Exec(ctx, insertSaleOf, 1)
				}
				return err
			})
			assert.Equal(t, 2, runs, id)
			if tt.commits {
				assert.NoError(t, err, id)
				continue
			}
			assert.ErrorAs(t, err, new(*occurrence.IDConflictError), id)
			assert.Equal(t, before, s.sales(t), id)
			answer, err := s.ReadAnswer(t.Context(), sale(id).Handler, id)
			require.NoError(t, err)
			assert.Nil(t, answer, id)
		}
	}
}

// A handler that fails or refuses sends nothing to commit. What it was told about its job must be checked all the same.
func TestRefusalDoesNotRestOnADeferredRecord(t *testing.T) {
	parallel(t)
	s := openDeferring(t, suiteDatabase(t, serverDSN(t)))
	refuseIfRecorded := func(ctx context.Context, tx *postgres.Tx) error {
		if tx.Record(ctx, "ship", "1", "another payload") == nil {
			return once.Refuse(errors.New("the job was recorded"))
		}
		return nil
	}
	assert.NoError(t, s.handle(t, "direct", refuseIfRecorded))
	assert.NoError(t, s.handle(t, "inside In", func(ctx context.Context, tx *postgres.Tx) error {
		return errorOf(once.In(ctx, tx, sale("inner"), func(ctx context.Context) (int, error) { return 0, refuseIfRecorded(ctx, tx) }))
	}))
}

// Only a read would correct the cache, and the second run makes none if it skips its record.
func TestChangedKindRepeatsOnlyOneHandler(t *testing.T) {
	parallel(t)
	dsn := suiteDatabase(t, serverDSN(t))
	s := openDeferring(t, dsn)
	require.NoError(t, registerShip(t.Context(), openApplication(t, dsn, postgres.Options{BusyTimeout: patience}), "integer"))
	for _, wantedRuns := range []int{2, 1} {
		id := "after " + strconv.Itoa(wantedRuns)
		runs := 0
		require.NoError(t, s.handle(t, id, func(ctx context.Context, tx *postgres.Tx) error {
			if runs++; runs > 1 {
				return nil
			}
			return tx.Record(ctx, "ship", id, 1)
		}))
		assert.Equal(t, wantedRuns, runs)
	}
}

// A clock that was ahead has left a number from which all processes count on.
func TestNumbersAheadOfTheClockRepeatNoHandler(t *testing.T) {
	parallel(t)
	dsn := suiteDatabase(t, serverDSN(t))
	s := openDeferring(t, dsn)
	other := openApplication(t, dsn, postgres.Options{BusyTimeout: patience})
	_, err := s.Pool().Exec(t.Context(), "UPDATE countersign.occurrences SET number = number + $1", 1024*(365*24*time.Hour).Microseconds())
	require.NoError(t, err)
	require.NoError(t, s.handle(t, "reads", func(ctx context.Context, tx *postgres.Tx) error {
		return errorOf(occurrence.NewClient(tx, countersign.DefaultScope()).Record(ctx, occurrence.Record{Trigger: "ship", IdempotencyID: "reads", Payload: []byte("1")}))
	}))
	records := make([]occurrence.Record, 600) // they take all numbers that s could choose next
	for i := range records {
		records[i] = occurrence.Record{Trigger: "ship", IdempotencyID: "of the other " + strconv.Itoa(i), Payload: []byte("1")}
	}
	require.NoError(t, errorOf(occurrence.NewClient(other, countersign.DefaultScope()).RecordAll(t.Context(), records...)))
	runs := 0
	require.NoError(t, s.handle(t, "last", func(ctx context.Context, tx *postgres.Tx) error {
		runs++
		return tx.Record(ctx, "ship", "last", 1)
	}))
	assert.Equal(t, 1, runs)
}

func TestCallersTransactionGoesOnAfterItsRowsAreClosed(t *testing.T) {
	parallel(t)
	s := openCounted(t, suiteDatabase(t, serverDSN(t)), "")
	mail := occurrence.Define[int]("mail", occurrence.JobOptions{})
	requests := []func(db store.Backend, id string) error{
		func(db store.Backend, id string) error {
			_, err := mail.Record(t.Context(), db, 1, &occurrence.RecordOptions{ID: id})
			return err
		},
		func(db store.Backend, _ string) error {
			return relay.Send(t.Context(), db, relay.Message{Kind: "placed"})
		},
	}
	for _, process := range []string{"fresh", "busy"} {
		for i, request := range requests {
			own, err := s.Pool().Begin(t.Context())
			require.NoError(t, err)
			defer func() { _ = own.Rollback(t.Context()) }()
			tx := s.Tx(own)
			rows, err := own.Query(t.Context(), "SELECT generate_series(1, 3)")
			require.NoError(t, err)
			assert.ErrorContains(t, request(tx, process), "open rows", "request %d of a %s process", i, process)
			rows.Close()
			require.NoError(t, request(tx, process), "request %d of a %s process", i, process)
			require.NoError(t, own.Commit(t.Context()))
			require.NoError(t, request(s, process+"-outside"))
		}
	}
}

func TestCallersTransactionGoesOnAfterARequestThatOnlyWrites(t *testing.T) {
	parallel(t)
	s := openCounted(t, suiteDatabase(t, serverDSN(t)), "")
	message := relay.Message{Kind: "placed"}
	require.NoError(t, relay.Send(t.Context(), s, message)) // later ones only write
	own, err := s.Pool().Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = own.Rollback(t.Context()) }()
	tx := s.Tx(own)
	savepoint, err := own.Begin(t.Context())
	require.NoError(t, err)
	_, err = own.Exec(t.Context(), "SELECT 1/0")
	require.Error(t, err)
	require.Error(t, relay.Send(t.Context(), tx, message))

	require.NoError(t, savepoint.Rollback(t.Context()))
	require.NoError(t, relay.Send(t.Context(), tx, message))
	require.NoError(t, own.Commit(t.Context()))
}
