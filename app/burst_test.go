package app_test

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/sqlitetemplate"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// These tests run a whole service in virtual time, on the databases that have one writer.

const (
	orderCost     = 100 * time.Millisecond // for which an order holds its transaction
	orderCapacity = float64(time.Second / orderCost)
)

var booking = occurrence.Define[int]("booking", occurrence.JobOptions{})

// A busyShop is a service whose orders each enqueue a transactional job and an outbox message.
type busyShop struct {
	db      *store.Database
	random  *rand.Rand
	clients sync.WaitGroup

	orders, answered, givenUp, booked, published atomic.Int64
}

func onOneWriter(t *testing.T, bookingCost time.Duration, test func(t *testing.T, s *busyShop)) {
	tier.Slow(t)
	for name, open := range map[string]func(t *testing.T) (*store.Database, error){
		"memory": func(*testing.T) (*store.Database, error) { return store.Any(memory.New(), nil) },
		"sqlite": func(t *testing.T) (*store.Database, error) {
			return store.Any(sqlite.Open(t.Context(), sqlitetemplate.NewFile(t), nil))
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db, err := open(t)
				require.NoError(t, err)
				t.Cleanup(func() { assert.NoError(t, db.Close()) })
				s := &busyShop{db: db, random: rand.New(rand.NewPCG(1, 0))}
				service := app.New(db, app.Options{
					Logger: slog.New(slog.DiscardHandler),
					Publisher: relay.PublisherFunc(func(context.Context, relay.Publication) error {
						s.published.Add(1)
						return nil
					}),
				})
				occurrence.HandleTx(booking, service.Worker, db, func(ctx context.Context, _ store.Tx, _ int, _ occurrence.Claimed) error {
					s.booked.Add(1)
					return runner.Sleep(ctx, bookingCost)
				})
				start(t, service)
				t.Cleanup(s.clients.Wait)
				test(t, s)
			})
		})
	}
}

// order is a client with a timeout, which retries after growing pauses.
func (s *busyShop) order(cost, timeout time.Duration, retries int) {
	number := int(s.orders.Add(1))
	id := fmt.Sprint(number)
	message := once.Message{Handler: "order", ID: id, Body: []byte(id), PublishedNow: true}
	for try := range retries + 1 {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		_, err := once.Do(ctx, s.db, message, func(ctx context.Context, tx store.Tx) (int, error) {
			if err := runner.Sleep(ctx, cost); err != nil {
				return 0, err
			}
			if _, err := booking.Record(ctx, tx, number, nil); err != nil {
				return 0, err
			}
			return number, relay.Send(ctx, tx, relay.Message{Kind: "placed", Key: id, Payload: []byte(id)})
		})
		cancel()
		if err == nil {
			s.answered.Add(1)
			return
		}
		if try < retries {
			time.Sleep(time.Duration(500+number*7919%1000) * time.Millisecond << try)
		}
	}
	s.givenUp.Add(1)
}

// arrive lets clients arrive at random, and returns the answers a second in that time.
func (s *busyShop) arrive(perSecond float64, length time.Duration, client func()) float64 {
	before := s.answered.Load()
	for end := time.Now().Add(length); time.Now().Before(end); {
		s.clients.Go(client)
		time.Sleep(time.Duration(s.random.ExpFloat64() / perSecond * float64(time.Second)))
	}
	return float64(s.answered.Load()-before) / length.Seconds()
}

func TestServiceWorksThroughABurst(t *testing.T) {
	onOneWriter(t, orderCost/10, func(t *testing.T, s *busyShop) {
		client := func() { s.order(orderCost, 2*time.Second, 2) }
		s.arrive(3*orderCapacity, 4*time.Second, client)
		for range 2 {
			booked, published := s.booked.Load(), s.published.Load()
			answers := s.arrive(3*orderCapacity, 4*time.Second, client)
			assert.Greater(t, answers, 0.75*orderCapacity)
			assert.Greater(t, float64(s.booked.Load()-booked)/4, answers/2, "jobs a second")
			assert.Greater(t, float64(s.published.Load()-published)/4, answers/2, "messages a second")
		}

		s.arrive(orderCapacity/2, 15*time.Second, client)
		givenUp := s.givenUp.Load()
		s.arrive(orderCapacity/2, 5*time.Second, func() { s.order(orderCost, 2*time.Second, 0) })
		s.clients.Wait()
		assert.Equal(t, givenUp, s.givenUp.Load(), "clients without an answer after the burst")

		time.Sleep(10 * time.Second)
		assert.Equal(t, s.answered.Load(), s.booked.Load())
		assert.Equal(t, s.answered.Load(), s.published.Load())
	})
}

func TestShortRequestsAreAnsweredDuringABacklog(t *testing.T) {
	onOneWriter(t, orderCost, func(t *testing.T, s *busyShop) {
		_, err := mail.Record(t.Context(), s.db, "registers the kind", nil)
		require.NoError(t, err)
		_, err = booking.RecordAll(t.Context(), s.db, make([]int, 80), nil)
		require.NoError(t, err)
		time.Sleep(time.Second)
		s.arrive(5, 4*time.Second, func() {
			s.order(time.Millisecond, time.Second, 0)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, err := mail.Record(ctx, s.db, "without a transaction", nil)
			assert.NoError(t, err)
		})
		s.clients.Wait()
		assert.Zero(t, s.givenUp.Load())
		assert.InDelta(t, 50, s.booked.Load(), 10, "the backlog has the rest of the time")
	})
}
