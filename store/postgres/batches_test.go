package postgres_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// series is more requests than any threshold of batching.
const series = 30

// An enqueuer makes the request number n of a handler. id is unique.
type enqueuer func(ctx context.Context, tx *postgres.Tx, id string, n int) error

func shipWithoutID(ctx context.Context, tx *postgres.Tx, _ string, n int) error {
	return errorOf(shipping.Record(ctx, tx, n, nil))
}

func shipWithID(ctx context.Context, tx *postgres.Tx, id string, n int) error {
	return errorOf(shipping.Record(ctx, tx, n, &occurrence.RecordOptions{ID: id}))
}

func shipFollowUp(ctx context.Context, tx *postgres.Tx, id string, n int) error {
	return tx.Record(ctx, "ship", id, n)
}

func sendWithoutKey(ctx context.Context, tx *postgres.Tx, _ string, _ int) error {
	return relay.Send(ctx, tx, relay.Message{Kind: "placed"})
}

func sendWithKey(ctx context.Context, tx *postgres.Tx, _ string, n int) error {
	return relay.Send(ctx, tx, relay.Message{Kind: "placed", Key: strconv.Itoa(n / 2)})
}

var shippers = map[string]enqueuer{"without an id": shipWithoutID, "with an id": shipWithID, "follow-up": shipFollowUp}

// repeat makes the requests from..until-1.
func (e enqueuer) repeat(ctx context.Context, tx *postgres.Tx, from, until int) error {
	for n := from; n < until; n++ {
		if err := e(ctx, tx, rand.Text(), n); err != nil {
			return err
		}
	}
	return nil
}

// newJobs returns the waiting jobs that follow those of [openDeferring].
func (s *countedStore) newJobs(t *testing.T) []occurrence.Occurrence {
	t.Helper()
	page, err := s.ListOccurrences(t.Context(), occurrence.ListOccurrences{State: occurrence.Waiting, Limit: 500})
	require.NoError(t, err)
	return page.Occurrences[countedCalls:]
}

func TestRequestsOfOneHandlerShareStatements(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	config, err := pgxpool.ParseConfig(suiteDatabase(t, serverDSN(t)))
	require.NoError(t, err)
	var counter statementCounter
	config.ConnConfig.Tracer = &counter
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	s, err := postgres.New(t.Context(), pool, &postgres.Options{BusyTimeout: patience, PollOnly: true})
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() })

	const requests, overhead = 200, 40
	for name, tt := range map[string]struct {
		enqueue enqueuer
		each    int // statements for each request
	}{
		"jobs":               {enqueue: shipWithoutID},
		"follow-ups":         {enqueue: shipFollowUp},
		"jobs with ids":      {enqueue: shipWithID, each: 1},
		"messages":           {enqueue: sendWithoutKey},
		"messages with keys": {enqueue: sendWithKey},
		"jobs and messages": {each: 1, enqueue: func(ctx context.Context, tx *postgres.Tx, id string, n int) error {
			return errors.Join(shipWithID(ctx, tx, id, n), sendWithKey(ctx, tx, id, n), shipWithoutID(ctx, tx, id, n))
		}},
	} {
		for range 3 { // the first ones fill the caches
			counter.n.Store(0)
			require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
				return tt.enqueue.repeat(ctx, tx, 0, requests)
			}))
		}
		assert.Less(t, int(counter.n.Load()), tt.each*requests+overhead*(1+tt.each), name)
	}
}

func TestBatchedJobsKeepTheirOrderAndContexts(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	for name, ship := range shippers {
		t.Run(name, func(t *testing.T) {
			s := openDeferring(t, suiteDatabase(t, serverDSN(t)))
			causeOf := func(n int) countersign.Subject {
				return countersign.NewSubject(countersign.MessageSubject, "sales", strconv.Itoa(n))
			}
			require.NoError(t, s.handle(t, "many", func(ctx context.Context, tx *postgres.Tx) (err error) {
				for n := range series {
					own := countersign.WithCause(ctx, causeOf(n))
					if n%3 != 0 {
						own = countersign.WithDataSubject(own, fmt.Sprint("person ", n%3))
					}
					err = errors.Join(err, ship(own, tx, rand.Text(), n))
				}
				return err
			}))
			jobs := s.newJobs(t)
			require.Len(t, jobs, series)
			_, err := ops.EraseDataSubject(t.Context(), s.Store, ops.Decision{Operator: "ann", Reason: "request"}, "person 1", nil)
			require.NoError(t, err)
			for n, listed := range jobs {
				assert.Equal(t, causeOf(n), listed.Cause)
				job, err := s.ReadOccurrence(t.Context(), occurrence.ReadOccurrence{ID: listed.ID})
				require.NoError(t, err)
				if n%3 == 1 {
					assert.Empty(t, job.Payload)
				} else {
					assert.Equal(t, strconv.Itoa(n), string(job.Payload))
				}
			}
		})
	}
}

func TestBatchCopiesPayloads(t *testing.T) {
	parallel(t)
	s := openDeferring(t, suiteDatabase(t, serverDSN(t)))
	require.NoError(t, s.InTx(context.WithoutCancel(t.Context()), func(ctx context.Context, tx *postgres.Tx) (err error) {
		payload := []byte("0")
		for n := range 10 {
			payload[0] = byte('0' + n)
			record := occurrence.Record{Trigger: "ship", IdempotencyID: rand.Text(), Payload: payload}
			err = errors.Join(err, errorOf(occurrence.NewClient(tx, countersign.Scope{}).Record(ctx, record)))
		}
		payload[0] = 'x'
		return err
	}))
	for n, listed := range s.newJobs(t) {
		job, err := s.ReadOccurrence(t.Context(), occurrence.ReadOccurrence{ID: listed.ID})
		require.NoError(t, err)
		assert.Equal(t, strconv.Itoa(n), string(job.Payload))
	}
}

// The jobs of [openDeferring] have their numbers as ids and as payloads.
func TestKnownIDInASeriesGetsTheVerdictOfARead(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	for name, tt := range map[string]struct {
		ship       enqueuer
		id         string
		payload    int
		isConflict bool
		runs       int
	}{
		"typed duplicate":           {ship: shipWithID, id: "1", payload: 1, runs: 1},
		"typed conflict":            {ship: shipWithID, id: "1", payload: 2, isConflict: true, runs: 1},
		"typed conflict in the run": {ship: shipWithID, id: "own", payload: 2, isConflict: true, runs: 1},
		"duplicate":                 {ship: shipFollowUp, id: "1", payload: 1, runs: 1},
		"conflict":                  {ship: shipFollowUp, id: "1", payload: 2, isConflict: true, runs: 2},
		"conflict in the run":       {ship: shipFollowUp, id: "own", payload: 2, isConflict: true, runs: 1},
	} {
		t.Run(name, func(t *testing.T) {
			s := openDeferring(t, suiteDatabase(t, serverDSN(t)))
			runs := 0
			var verdict error
			require.NoError(t, s.handle(t, "many", func(ctx context.Context, tx *postgres.Tx) error {
				runs++
				err := errors.Join(tt.ship.repeat(ctx, tx, 0, series), tt.ship(ctx, tx, "own", 1))
				verdict = tt.ship(ctx, tx, tt.id, tt.payload)
				return errors.Join(err, tt.ship.repeat(ctx, tx, 0, series))
			}))
			if tt.isConflict {
				assert.ErrorAs(t, verdict, new(*occurrence.IDConflictError))
			} else {
				assert.NoError(t, verdict)
			}
			assert.Equal(t, tt.runs, runs)
			assert.Len(t, s.newJobs(t), 2*series+1)
		})
	}
}

func TestConflictInABatchIsNotLostWithAUsedUpInput(t *testing.T) {
	parallel(t)
	s := openDeferring(t, suiteDatabase(t, serverDSN(t)))
	isUsedUp := false
	err := s.handle(t, "many", func(ctx context.Context, tx *postgres.Tx) error {
		if isUsedUp {
			return nil
		}
		isUsedUp = true
		return errors.Join(enqueuer(shipFollowUp).repeat(ctx, tx, 0, series), shipFollowUp(ctx, tx, "1", 2))
	})
	assert.ErrorAs(t, err, new(*occurrence.IDConflictError))
	assert.Empty(t, s.newJobs(t))
}

func TestSeriesNoticesASchemaThatChangesMidway(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	for name, ship := range shippers {
		t.Run(name, func(t *testing.T) {
			dsn := suiteDatabase(t, serverDSN(t))
			s := openDeferring(t, dsn)
			other := openApplication(t, dsn, postgres.Options{BusyTimeout: patience})
			err := s.handle(t, "many", func(ctx context.Context, tx *postgres.Tx) error {
				if err := ship.repeat(ctx, tx, 0, series); err != nil {
					return err
				}
				requireStrings(t, other.Store)
				return ship.repeat(ctx, tx, 0, series)
			})
			assert.ErrorAs(t, err, new(*occurrence.PayloadInvalidError))
			assert.Empty(t, s.newJobs(t))
		})
	}
}

func TestSavepointTakesBackOnlyItsPartOfASeries(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	for name, ship := range shippers {
		t.Run(name, func(t *testing.T) {
			s := openDeferring(t, suiteDatabase(t, serverDSN(t)))
			both := enqueuer(func(ctx context.Context, tx *postgres.Tx, id string, n int) error {
				return errors.Join(ship(ctx, tx, id, n), relay.Send(ctx, tx, relay.Message{Kind: "placed", Key: "order"}))
			})
			require.NoError(t, s.handle(t, "many", func(ctx context.Context, tx *postgres.Tx) error {
				return errors.Join(
					both.repeat(ctx, tx, 0, series), errorOf(tx.PGX.Exec(ctx, "SAVEPOINT own")),
					both.repeat(ctx, tx, 0, series), errorOf(tx.PGX.Exec(ctx, "ROLLBACK TO SAVEPOINT own")),
					both.repeat(ctx, tx, 0, series))
			}))
			assert.Len(t, s.newJobs(t), 2*series)
			assert.Len(t, s.messagesOf(t, "order"), 2*series)
		})
	}
}

// A message with an ID is not batched, and must not overtake those that are.
func TestBatchedMessagesKeepTheirOrderAndTenants(t *testing.T) {
	parallel(t)
	s := openCounted(t, suiteDatabase(t, serverDSN(t)), "")
	var messages []relay.Message
	for n := range series {
		m := relay.Message{Kind: strconv.Itoa(n), Key: "order", Tenant: fmt.Sprint("tenant", n)}
		if n%10 == 5 {
			m.ID = strconv.Itoa(n)
		}
		messages = append(messages, m)
	}
	runs, err := s.sendInHandler(t.Context(), messages...)
	require.NoError(t, err)
	assert.Equal(t, 1, runs)
	stored, err := s.ListEffects(t.Context(), relay.ListEffects{Owner: relay.OwnerOfKey("order")})
	require.NoError(t, err)
	require.Len(t, stored, series)
	for _, m := range stored {
		sent := messages[m.Effect.AcceptedAt-1]
		assert.Equal(t, sent.Kind, m.Effect.Kind)
		assert.Equal(t, sent.Tenant, m.Origin.Tenant)
	}
}

func TestBatchesThatShareKeysAllCommit(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	s := openCounted(t, suiteDatabase(t, serverDSN(t)), "")
	const handlers, rounds = 3, 4
	var all sync.WaitGroup
	for h := range handlers {
		var messages []relay.Message
		for n := range series {
			messages = append(messages, relay.Message{Kind: "placed", Key: strconv.Itoa((n + 10*h) % series)})
		}
		all.Go(func() {
			for range rounds {
				assert.NoError(t, errorOf(s.sendInHandler(t.Context(), messages...)))
			}
		})
	}
	all.Wait()
	for n := range series {
		assert.Len(t, s.messagesOf(t, strconv.Itoa(n)), handlers*rounds)
	}
}
