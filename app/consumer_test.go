package app_test

import (
	"bytes"
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A broker delivers each message once, and notes the answers.
type broker struct {
	messages chan ack.Message
	answers  chan string
}

func newBroker() broker { return broker{make(chan ack.Message, 10), make(chan string, 10)} }

func (broker) Confirms() bool { return true }

func (b broker) Receive(ctx context.Context) (ack.Delivery, error) {
	select {
	case m := <-b.messages:
		return delivery{b.answers, m}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

type delivery struct {
	answers chan<- string
	message ack.Message
}

func (d delivery) answer(text string) error {
	d.answers <- text
	return nil
}

func (d delivery) Message() ack.Message                              { return d.message }
func (d delivery) Ack(context.Context) (bool, error)                 { return true, d.answer("ack") }
func (d delivery) Nack(context.Context, string, time.Duration) error { return d.answer("nack") }
func (d delivery) Reject(context.Context, string) error              { return d.answer("reject") }
func (delivery) Extend(context.Context) error                        { return nil }

func (b broker) addTo(service *app.Service, db *memory.Store, handle func(context.Context) error) {
	service.Add(func(ctx context.Context) error {
		handler := func(ctx context.Context, _ *memory.Tx, _ ack.Message) (int, error) { return 0, handle(ctx) }
		return ack.Once(ctx, b, db, "handler", handler, ack.Options{})
	})
}

func TestConsumerTakesTheServicesSettings(t *testing.T) {
	for _, timeout := range []time.Duration{2 * time.Second, time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			db := newStore(t)
			var log bytes.Buffer
			service := app.New(db, app.Options{Keep: app.Forever, StopTimeout: timeout, Logger: slog.New(slog.NewTextHandler(&log, nil))})
			b := newBroker()
			b.addTo(service, db, func(ctx context.Context) error {
				<-ctx.Done()
				return ctx.Err()
			})
			b.messages <- ack.Message{ID: "1", Key: "1"}
			stop := start(t, service)
			synctest.Wait()

			began := time.Now()
			require.NoError(t, stop())
			assert.Equal(t, timeout, time.Since(began))
			assert.Equal(t, "nack", <-b.answers)
			assert.Contains(t, log.String(), "ack: a message has failed")
		})
	}
}

func TestKeepCoversMessagesWithoutATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		service := app.New(db, app.Options{Keep: time.Hour})
		b := newBroker()
		runs := 0
		b.addTo(service, db, func(context.Context) error {
			runs++
			return nil
		})
		start(t, service)
		deliver := func(key string, publishedAt time.Time) {
			b.messages <- ack.Message{ID: key, Key: key, PublishedAt: publishedAt}
			assert.Equal(t, "ack", <-b.answers, key)
		}
		deliver("with a time", time.Now())
		deliver("1", time.Time{})
		deliver("1", time.Time{})
		assert.Equal(t, 2, runs)

		time.Sleep(2 * time.Hour)
		left, err := db.FindAnswers(t.Context(), []string{"with a time", "1"})
		require.NoError(t, err)
		require.Len(t, left, 1)
		assert.Empty(t, left[0].Answer)
		deliver("1", time.Time{})
		deliver("after the pruning", time.Time{})
		assert.Equal(t, 3, runs)
	})
}
