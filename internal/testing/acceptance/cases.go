package acceptance

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// patience only guards against a hang.
const patience = 3 * time.Minute

type suite struct {
	Service
	at   Place
	test string // the name of the test that has called Run
}

// placing returns the handler that inserts an order.
func placing(id, answer string) Handler {
	return func(ctx context.Context, tx Tx) (string, error) { return answer, tx.Insert(ctx, id) }
}

// deliver turns a panic into an error, as a server does.
func (s suite) deliver(ctx context.Context, id string, handle Handler) (answer string, err error) {
	defer func() {
		if value := recover(); value != nil {
			err = fmt.Errorf("panic: %v", value)
		}
	}()
	return s.Deliver(ctx, id, handle)
}

// deliverUntilAnswered repeats a delivery after errors, as a broker or a client does.
func (s suite) deliverUntilAnswered(t *testing.T, id string, handle Handler) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	var failure error
	for range 100 {
		answer, err := s.deliver(ctx, id, handle)
		if err == nil {
			return answer
		}
		failure = err
	}
	t.Errorf("message %q is never answered: %v", id, failure)
	return ""
}

func (s suite) rows(t *testing.T, id string) (n int) {
	t.Helper()
	require.NoError(t, s.DB.QueryRowContext(t.Context(), "SELECT count(*) FROM orders WHERE id = $1", id).Scan(&n))
	return n
}

// checkHandled checks that a message has its row and its stored answer.
func (s suite) checkHandled(t *testing.T, id, answer string) {
	t.Helper()
	assert.Equal(t, 1, s.rows(t, id), "rows of %q", id)
	assert.Equal(t, answer, s.deliverUntilAnswered(t, id, placing(id, "handled twice")))
	assert.Equal(t, 1, s.rows(t, id), "rows of %q after a redelivery", id)
}

// checkFails delivers a message whose handler inserts its row and then calls end. Nothing may be left of that.
func (s suite) checkFails(t *testing.T, id string, end func(Tx) error) {
	t.Helper()
	var hasInserted atomic.Bool
	_, err := s.deliver(t.Context(), id, func(ctx context.Context, tx Tx) (string, error) {
		hasInserted.Store(assert.NoError(t, tx.Insert(ctx, id)))
		return "lost", end(tx)
	})
	require.True(t, hasInserted.Load(), "the handler has not run: %v", err)
	require.Error(t, err)
	assert.Zero(t, s.rows(t, id))
	assert.Equal(t, "placed", s.deliverUntilAnswered(t, id, placing(id, "placed")))
	s.checkHandled(t, id, "placed")
}

func (s suite) redelivery(t *testing.T) {
	const id = "redelivered"
	answers := make([]string, 4)
	var wg sync.WaitGroup
	for i := range answers {
		wg.Go(func() { answers[i] = s.deliverUntilAnswered(t, id, placing(id, fmt.Sprint("delivery ", i))) })
	}
	wg.Wait()
	assert.Len(t, slices.Compact(answers), 1)
	s.checkHandled(t, id, answers[0])
}

func (s suite) handlerError(t *testing.T) {
	s.checkFails(t, "failed", func(Tx) error { return errors.New("out of stock") })
}

func (s suite) handlerPanic(t *testing.T) {
	s.checkFails(t, "panicked", func(Tx) error { panic("out of stock") })
}

func (s suite) deferredRollback(t *testing.T) {
	s.checkFails(t, "rolled-back", func(tx Tx) error {
		defer tx.Rollback()
		return nil
	})
}

// deadlock lets two handlers update two accounts in opposite orders. SQLite has one write lock, so
// there they run one after the other.
func (s suite) deadlock(t *testing.T) {
	var deadlocks atomic.Int64
	var wg sync.WaitGroup
	ids := []string{"transfer-0", "transfer-1"}
	locked := []chan struct{}{make(chan struct{}), make(chan struct{})}
	for own, id := range ids {
		signal := sync.OnceFunc(func() { close(locked[own]) })
		transfer := func(ctx context.Context, tx Tx) (string, error) {
			if err := errors.Join(s.awaitDeadlocks(ctx, tx), tx.Insert(ctx, id), credit(ctx, tx, own)); err != nil {
				return "", err
			}
			signal()
			if s.at.Kind == Postgres {
				<-locked[1-own]
			}
			err := credit(ctx, tx, 1-own)
			if err != nil && strings.Contains(err.Error(), "40P01") {
				deadlocks.Add(1)
			}
			return "moved", err
		}
		wg.Go(func() {
			defer signal()
			s.deliverUntilAnswered(t, id, transfer)
		})
	}
	wg.Wait()
	assert.Equal(t, s.at.Kind == Postgres, deadlocks.Load() > 0, "the database has reported a deadlock")
	for _, id := range ids {
		s.checkHandled(t, id, "moved")
	}
	var balanced int
	require.NoError(t, s.DB.QueryRowContext(t.Context(), "SELECT count(*) FROM accounts WHERE balance = 2").Scan(&balanced))
	assert.Equal(t, 2, balanced)
}

// awaitDeadlocks makes Postgres find a deadlock soon, and end a wait for no other reason.
func (s suite) awaitDeadlocks(ctx context.Context, tx Tx) error {
	if s.at.Kind != Postgres {
		return nil
	}
	return errors.Join(tx.Exec(ctx, "SET LOCAL deadlock_timeout = '20ms'"), tx.Exec(ctx, "SET LOCAL lock_timeout = 0"))
}

func credit(ctx context.Context, tx Tx, account int) error {
	return tx.Exec(ctx, fmt.Sprint("UPDATE accounts SET balance = balance + 1 WHERE id = ", account))
}
