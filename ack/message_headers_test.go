package ack_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestHeadersIgnoreTheCaseOfNames(t *testing.T) {
	h := ack.Headers{{Name: "Type", Value: []byte("a")}, {Name: "type", Value: []byte("b")}, {Name: "type", Value: []byte("c")}, {Name: "empty"}}
	assert.Equal(t, "a", h.Get("TYPE"))
	assert.Equal(t, "b", h.Get("type"), "the exact name wins")
	assert.Equal(t, []string{"a", "b", "c"}, h.Values("type"))
	assert.Equal(t, []string{""}, h.Values("empty"))
	assert.Nil(t, h.Values("missing"))
	assert.Empty(t, ack.Headers(nil).Get("missing"))
}

func tenantHeader(value string) ack.Headers {
	return ack.Headers{{Name: "tenant", Value: []byte(value)}}
}

// sendChanged publishes the message "a", after change has set further fields.
func (b *leasingBroker) sendChanged(change func(m *ack.Message)) {
	m := ack.Message{ID: "a", Key: "a", Payload: []byte("body of a"), PublishedAt: time.Now()}
	change(&m)
	b.change(func() { b.messages = append(b.messages, &leasedMessage{Message: m}) })
}

func TestEachAttemptGetsTheHeadersThatWereSent(t *testing.T) {
	onBothConsumers(t, func(t *testing.T, run consumer) {
		b := newLeasingBroker(&leasingBroker{})
		b.sendChanged(func(m *ack.Message) {
			m.Kind = "orders.placed"
			m.Subject = "orders"
			m.OrderKey = "order-42"
			m.Headers = tenantHeader("7")
		})
		seen := make(chan [4]string, 2)
		startConsumer(t, func(ctx context.Context) error {
			return run(ctx, b, newStore(), ack.Options{Logger: quiet}, func(m ack.Message) error {
				seen <- [4]string{m.Kind, m.Subject, m.OrderKey, m.Headers.Get("tenant")}
				m.Headers[0].Value[0] = 'x' // as a careless handler does
				if len(seen) == 1 {
					return errors.New("on purpose")
				}
				return nil
			})
		})
		time.Sleep(time.Minute)
		require.Len(t, seen, 2)
		for range 2 {
			assert.Equal(t, [4]string{"orders.placed", "orders", "order-42", "7"}, <-seen)
		}
	})
}

func TestOtherHeadersMakeNoOtherMessage(t *testing.T) {
	onBothConsumers(t, func(t *testing.T, run consumer) {
		b := newLeasingBroker(&leasingBroker{})
		db := newStore()
		handler := &script{}
		handler.start(t, run, b, db, ack.Options{})
		for _, value := range []string{"first", "second"} {
			b.sendChanged(func(m *ack.Message) {
				m.Subject = value
				m.OrderKey = value
				m.Headers = tenantHeader(value)
			})
			synctest.Wait()
		}
		assert.Equal(t, 2, b.deliveries("a"))
		assert.Equal(t, 1, handler.triesOf("a"))
		assert.Empty(t, refusalsOf(t, db))
	})
}

func TestOrderOfTheSourceIsLeftToIt(t *testing.T) {
	onBothConsumers(t, func(t *testing.T, run consumer) {
		b := newLeasingBroker(&leasingBroker{})
		b.send("order-42", "a", "b")
		for _, m := range b.messages {
			m.OrderedBySource = true
		}
		handler := &script{failures: map[string]int{"a": always}}
		handler.start(t, run, b, newStore(), ack.Options{})
		synctest.Wait()
		assert.Equal(t, []string{"b"}, handler.succeeded())
	})
}

// A wrappedSource hides the envelopes of its deliveries, as a user's wrapper does.
type wrappedSource struct{ ack.Source }

func (s wrappedSource) Receive(ctx context.Context) (ack.Delivery, error) {
	d, err := s.Source.Receive(ctx)
	if err != nil {
		return nil, err
	}
	return struct{ ack.Delivery }{d}, nil
}

func TestDeadLetterWithoutAnEnvelopeKeepsTheKind(t *testing.T) {
	onBothConsumers(t, func(t *testing.T, run consumer) {
		b := newLeasingBroker(&leasingBroker{})
		db := newStore()
		(&script{}).start(t, run, wrappedSource{b}, db, ack.Options{})
		b.send("", "a")
		synctest.Wait()
		b.sendChanged(func(m *ack.Message) {
			m.Payload = []byte("another body")
			m.Kind = "orders.placed"
			m.Subject = "orders"
			m.OrderKey = "order-42"
			m.Headers = tenantHeader("7")
		})
		synctest.Wait()
		letters := lettersOf(t, db.Store, "a")
		require.Len(t, letters, 1)
		assert.Equal(t, "orders", letters[0].Subject)
		assert.Equal(t, "order-42", string(letters[0].OrderKey))
		assert.Equal(t, []ops.Header{{Name: "tenant", Value: []byte("7")}, {Name: relay.HeaderKind, Value: []byte("orders.placed")}}, letters[0].Headers)
	})
}

func TestMessageOfAJobHasItsTriggerAndOrderKey(t *testing.T) {
	db := newStore()
	scope := countersign.DefaultScope()
	require.NoError(t, occurrence.Configure(t.Context(), db.Store, occurrence.ConfigureTrigger{Trigger: "charge", LiveLeases: 1}))
	_, err := occurrence.NewClient(db, scope).Record(t.Context(), occurrence.Record{Trigger: "charge", IdempotencyID: "a", OrderKey: "order-42", Payload: []byte("1")})
	require.NoError(t, err)
	d, err := ack.Jobs(db, scope).Receive(t.Context())
	require.NoError(t, err)
	assert.Equal(t, "charge", d.Message().Kind)
	assert.Equal(t, "charge", d.Message().Subject)
	assert.Equal(t, "order-42", d.Message().OrderKey)
	assert.True(t, d.Message().OrderedBySource)
}

func TestNegativeOptionIsNamed(t *testing.T) {
	_, err := ack.NewGate(newStore(), payments(), ack.Options{MaxExtension: -1})
	require.ErrorIs(t, err, countersign.ErrMalformed)
	assert.ErrorContains(t, err, "ack.Options.MaxExtension")
}
