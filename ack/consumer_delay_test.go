package ack_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/stretchr/testify/assert"
)

// resumesWithin is how soon a consumer must go on after its database is back.
const resumesWithin = 15 * time.Second

// An editedSource changes the messages of a broker, to behave like a broker of another kind.
type editedSource struct {
	*leasingBroker
	edit func(m *ack.Message)
}

func (s editedSource) Receive(ctx context.Context) (ack.Delivery, error) {
	d, err := s.leasingBroker.Receive(ctx)
	if err == nil {
		s.edit(&d.(*leasedDelivery).message)
	}
	return d, err
}

func TestConsumerResumesSoonAfterAnOutage(t *testing.T) {
	for name, test := range map[string]struct {
		limit    int
		orderKey string
	}{
		"no limit":          {},
		"no limit, ordered": {orderKey: "customer"},
		"known limit":       {limit: 1000},
	} {
		t.Run(name, func(t *testing.T) {
			for _, outage := range []time.Duration{32 * time.Second, 9 * time.Minute, 31 * time.Minute} {
				onBothConsumers(t, func(t *testing.T, run consumer) {
					b := newLeasingBroker(&leasingBroker{limit: test.limit})
					b.send(test.orderKey, "a", "b")
					db := newOutage()
					s := &script{}
					s.start(t, run, b, db, ack.Options{MaxExtension: time.Second})
					time.Sleep(outage)
					db.down.Store(false)
					time.Sleep(resumesWithin)
					assert.Len(t, s.succeeded(), 2, "after %v", outage)
				})
			}
		})
	}
}

func TestLongOutageLogsAMessageEveryTenMinutes(t *testing.T) {
	onBothConsumers(t, func(t *testing.T, run consumer) {
		b := newLeasingBroker(&leasingBroker{})
		b.send("", "a")
		var log strings.Builder // its handler has a lock
		o := ack.Options{Logger: slog.New(slog.NewTextHandler(&log, nil))}
		stop := startConsumer(t, func(ctx context.Context) error { return run(ctx, b, newOutage(), o, (&script{}).handle) })
		time.Sleep(time.Hour)
		stop()
		assert.Greater(t, b.deliveries("a"), 300)
		assert.InDelta(t, 10+6, strings.Count(log.String(), "ack: a message"), 2)
	})
}

func TestShortDelayOfAnOutageUsesUpNoMoreDeliveries(t *testing.T) {
	onBothConsumers(t, func(t *testing.T, run consumer) {
		b := newLeasingBroker(&leasingBroker{limit: 100})
		b.send("", "a")
		(&script{}).start(t, run, b, newOutage(), ack.Options{MaxExtension: 10 * time.Minute})
		time.Sleep(10 * time.Hour)
		// Each delivery lasts ten minutes and its usual delay: 117 minutes for the first ten, and then 20 minutes each.
		assert.InDelta(t, 35, b.deliveries("a"), 1)
	})
}

func TestOutageNeitherCountsAsAttemptsNorLengthensTheirDelays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLeasingBroker(&leasingBroker{})
		b.send("", "a")
		db := newOutage()
		s := &script{failures: map[string]int{"a": 2}}
		s.start(t, runOnce, b, db, ack.Options{AttemptLimit: 3})
		time.Sleep(time.Hour)
		db.down.Store(false)
		time.Sleep(resumesWithin)
		assert.Equal(t, []string{"a"}, s.succeeded())
	})
}

func TestDelayGrowsWithTheStoredAttempts(t *testing.T) {
	const (
		doubling = (1<<10-1)*time.Second + 9*ack.LongestRetry
		blocking = (1+2+4+8)*time.Second + 15*10*time.Second
	)
	uncounted := func(m *ack.Message) { m.ReceiveCount = 0 }
	waiting := func(m *ack.Message) {
		m.ReceiveCount = 0
		m.Deadline = time.Time{}
	}
	for name, test := range map[string]struct {
		edit     func(m *ack.Message)
		orderKey string
		lasts    time.Duration // from the first of 20 attempts to the last
	}{
		"counted":                        {func(*ack.Message) {}, "", doubling},
		"uncounted":                      {uncounted, "", doubling},
		"subscriber that waits":          {waiting, "", blocking},
		"subscriber that waits, ordered": {waiting, "customer", doubling},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newLeasingBroker(&leasingBroker{})
				b.send(test.orderKey, "a")
				s := &script{failures: map[string]int{"a": always}}
				s.start(t, runOnce, editedSource{b, test.edit}, newStore(), ack.Options{AttemptLimit: 20})
				time.Sleep(test.lasts - time.Second)
				assert.Equal(t, 19, s.triesOf("a"))
				time.Sleep(2 * time.Second)
				assert.Equal(t, []string{"a rejected"}, b.departures())
			})
		})
	}
}
