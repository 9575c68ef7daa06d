package ack_test

import (
	"bytes"
	"context"
	"errors"
	"log"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A timedDelivery notes its answer, or that its deadline had passed before.
type timedDelivery struct {
	message ack.Message

	mu       sync.Mutex
	deadline time.Time
	answers  []string
}

const timedAckWait = 5 * time.Second

func (d *timedDelivery) note(answers ...string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Now().After(d.deadline) {
		d.answers = append(d.answers, "expired")
	}
	d.deadline = time.Now().Add(timedAckWait)
	d.answers = append(d.answers, answers...)
	return nil
}

func (d *timedDelivery) told() []string {
	synctest.Wait()
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.answers
}

func (d *timedDelivery) Message() ack.Message                              { return d.message }
func (d *timedDelivery) Ack(context.Context) (bool, error)                 { return true, d.note("ack") }
func (d *timedDelivery) Nack(context.Context, string, time.Duration) error { return d.note("nack") }
func (d *timedDelivery) Extend(context.Context) error                      { return d.note() }
func (d *timedDelivery) Reject(context.Context, string) error              { return d.note("reject") }

// A oneShotBroker delivers each message once.
type oneShotBroker chan ack.Delivery

func (oneShotBroker) Confirms() bool     { return true }
func (oneShotBroker) DeliveryLimit() int { return 1 }

func (b oneShotBroker) Receive(ctx context.Context) (ack.Delivery, error) {
	select {
	case d := <-b:
		return d, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (b oneShotBroker) send(key string) *timedDelivery {
	m := message(key, "")
	m.LastDelivery = true
	m.Deadline = time.Now().Add(timedAckWait)
	d := &timedDelivery{message: m, deadline: m.Deadline}
	b <- d
	return d
}

// An outageStore takes no messages while it is down.
type outageStore struct {
	*memory.Store
	down atomic.Bool
}

func (s *outageStore) InTx(ctx context.Context, body func(context.Context, *memory.Tx) error) error {
	if s.down.Load() {
		return countersign.ErrRetryable
	}
	return s.Store.InTx(ctx, body)
}

func (s *outageStore) AdmitDelivery(ctx context.Context, req ack.AdmitDelivery) (ack.Admitted, error) {
	if s.down.Load() {
		return ack.Admitted{}, countersign.ErrRetryable
	}
	return s.Store.AdmitDelivery(ctx, req)
}

// A limitedConsumer runs without a logger. Its handler fails on the key "fails".
type limitedConsumer struct {
	oneShotBroker
	db   *outageStore
	runs atomic.Int32
	log  bytes.Buffer // of the default logger; read it after stop
	stop func()
}

func (c *limitedConsumer) handle(_ context.Context, _ *memory.Tx, m ack.Message) (ack.Evidence, error) {
	c.runs.Add(1)
	if m.Key == "fails" {
		return ack.Evidence{}, errors.New("secret")
	}
	return ack.Evidence{ID: "row"}, nil
}

func (c *limitedConsumer) run(ctx context.Context, kind string) error {
	options := ack.Options{Concurrency: 1}
	if kind == "once" {
		return ack.Once(ctx, c, c.db, "h", c.handle, options)
	}
	contract := orders()
	contract.Retry = ack.RetryPolicy{AttemptLimit: 3, First: time.Minute}
	g, err := ack.NewGate(c.db, contract, options)
	if err != nil {
		return err
	}
	return g.Run(ctx, c, ack.Atomic(c.db, func(ctx context.Context, tx *memory.Tx, a *ack.Attempt) (ack.Evidence, error) {
		return c.handle(ctx, tx, a.Message)
	}))
}

func (c *limitedConsumer) requireRefusal(t *testing.T, want ack.Refusal) {
	t.Helper()
	page, err := c.db.ListRefusedDeliveries(t.Context(), ack.ListRefusedDeliveries{})
	require.NoError(t, err)
	require.Len(t, page.Deliveries, 1)
	require.Equal(t, want, page.Deliveries[0].Refusal)
}

func TestLastDelivery(t *testing.T) {
	both := []string{"once", "gate"}
	for _, test := range []struct {
		name  string
		kinds []string
		run   func(t *testing.T, c *limitedConsumer)
	}{
		{"outlasts an outage", both, func(t *testing.T, c *limitedConsumer) {
			c.db.down.Store(true)
			d := c.send("a")
			time.Sleep(time.Hour)
			require.Empty(t, d.told())
			c.db.down.Store(false)
			time.Sleep(time.Hour)
			assert.Equal(t, []string{"ack"}, d.told())
			assert.EqualValues(t, 1, c.runs.Load())
		}},
		{"is rejected only with a record", both, func(t *testing.T, c *limitedConsumer) {
			c.db.down.Store(true)
			d := c.send("")
			require.Empty(t, d.told())
			c.db.down.Store(false)
			time.Sleep(time.Hour)
			assert.Equal(t, []string{"reject"}, d.told())
			c.requireRefusal(t, ack.Malformed)
		}},
		{"is recorded at a stop", both, func(t *testing.T, c *limitedConsumer) {
			c.db.down.Store(true)
			d := c.send("a")
			time.AfterFunc(time.Second, func() { c.db.down.Store(false) })
			c.stop()
			assert.Equal(t, []string{"nack"}, d.told())
			c.requireRefusal(t, ack.Exhausted)
		}},
		{"is logged at a stop without the database", both, func(t *testing.T, c *limitedConsumer) {
			c.db.down.Store(true)
			d := c.send("a")
			c.stop()
			assert.Empty(t, d.told())
			assert.Contains(t, c.log.String(), "could not be recorded")
		}},
		{"gets all attempts and delays nobody", []string{"gate"}, func(t *testing.T, c *limitedConsumer) {
			d := c.send("fails")
			assert.Equal(t, []string{"ack"}, c.send("b").told())
			require.Empty(t, d.told())
			time.Sleep(time.Hour)
			assert.Equal(t, []string{"reject"}, d.told())
			assert.EqualValues(t, 3+1, c.runs.Load())
		}},
		{"is recorded if its handler fails", []string{"once"}, func(t *testing.T, c *limitedConsumer) {
			assert.Equal(t, []string{"nack"}, c.send("fails").told())
			c.requireRefusal(t, ack.Exhausted)
			c.stop()
			assert.Contains(t, c.log.String(), "a message was refused")
		}},
	} {
		for _, kind := range test.kinds {
			t.Run(kind+"/"+test.name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := &limitedConsumer{oneShotBroker: make(oneShotBroker), db: &outageStore{Store: memory.New()}}
					defer log.SetOutput(log.Writer())
					log.SetOutput(&c.log)
					ctx, cancel := context.WithCancel(t.Context())
					var running sync.WaitGroup
					running.Go(func() { assert.ErrorIs(t, c.run(ctx, kind), context.Canceled) })
					c.stop = func() {
						cancel()
						running.Wait()
					}
					defer c.stop()
					test.run(t, c)
					c.stop()
					assert.Contains(t, c.log.String(), "limit=1")
					assert.NotContains(t, c.log.String(), "secret")
				})
			})
		}
	}
}

// An older release has left a record without the broker's timestamp.
func TestPositionWithoutAStoredTimestamp(t *testing.T) {
	for _, test := range []struct {
		payload string
		later   time.Duration
		runs    int
	}{{"same", 0, 1}, {"same", time.Hour, 1}, {"other", time.Hour, 2}, {"same", 2 * day, 2}} {
		db := memory.New()
		contract := payments()
		contract.Fingerprints = nil
		contract.Retention.Evidence = 0
		runs := 0
		for _, m := range []ack.Message{
			{ID: "s/1", Key: "s/1", Payload: []byte("same")},
			{ID: "s/1", Key: "s/1", Payload: []byte(test.payload), IDIsPosition: true, PublishedAt: time.Now().Add(test.later)},
		} {
			b := newBroker(m)
			run(t, db, contract, b, func(context.Context, *ack.Attempt) (ack.Evidence, error) {
				runs++
				return ack.Evidence{ID: "charge"}, nil
			})
			assert.Equal(t, []string{"ack"}, b.told[m.Key], "%+v", test)
		}
		assert.Equal(t, test.runs, runs, "%+v", test)
	}
}
