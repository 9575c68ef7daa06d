package ack_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A silentSource has only the methods of [ack.Source], like most wrappers and users' own sources.
type silentSource struct {
	ack.Source
	edit func(d *leasedDelivery) ack.Delivery
}

func (s silentSource) Receive(ctx context.Context) (ack.Delivery, error) {
	d, err := s.Source.Receive(ctx)
	if err != nil || s.edit == nil {
		return d, err
	}
	return s.edit(d.(*leasedDelivery)), nil
}

// A fixedDelivery can't be extended.
type fixedDelivery struct{ ack.Delivery }

func (fixedDelivery) Extend(context.Context) error { return errors.ErrUnsupported }

// An idleDelivery accepts extensions without making them.
type idleDelivery struct{ ack.Delivery }

func (idleDelivery) Extend(context.Context) error { return nil }

// Nack ignores a delivery that the broker has taken back.
func (d idleDelivery) Nack(ctx context.Context, reason string, delay time.Duration) error {
	if !time.Now().Before(d.Message().Deadline) {
		return nil
	}
	return d.Delivery.Nack(ctx, reason, delay)
}

// usualDeliveries returns how often a message comes within a time if it goes back with the usual, doubling delay.
func usualDeliveries(within time.Duration) (count int) {
	for delay := ack.FirstRetry; within >= 0; delay = min(2*delay, ack.LongestRetry) {
		count++
		within -= delay
	}
	return count
}

func TestOutageUsesUpNoMoreDeliveriesOfASilentSourceThanTheUsualDelay(t *testing.T) {
	for name, test := range map[string]struct {
		edit          func(d *leasedDelivery) ack.Delivery
		resumesWithin time.Duration
	}{
		"with deadlines": {resumesWithin: resumesWithin},
		"without deadlines": {resumesWithin: resumesWithin, edit: func(d *leasedDelivery) ack.Delivery {
			d.message.Deadline = time.Time{}
			return d
		}},
		"without extensions": {resumesWithin: ack.LongestRetry, edit: func(d *leasedDelivery) ack.Delivery {
			return fixedDelivery{d}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			for _, outage := range []time.Duration{32 * time.Second, 90 * time.Second, 9 * time.Minute, time.Hour} {
				onBothConsumers(t, func(t *testing.T, run consumer) {
					b := newLeasingBroker(&leasingBroker{})
					keys := numbered(5)
					b.send("", keys...)
					db := newOutage()
					s := &script{}
					s.start(t, run, silentSource{b, test.edit}, db, ack.Options{Concurrency: 3})
					time.Sleep(outage)
					for _, key := range keys {
						assert.LessOrEqual(t, b.deliveries(key), usualDeliveries(outage), "within %v", outage)
					}
					db.down.Store(false)
					time.Sleep(test.resumesWithin)
					assert.ElementsMatch(t, keys, s.succeeded(), "after %v", outage)
				})
			}
		})
	}
}

func TestSourceThatOnlyPretendsToExtendKeepsTheUsualDelay(t *testing.T) {
	onBothConsumers(t, func(t *testing.T, run consumer) {
		b := newLeasingBroker(&leasingBroker{})
		b.send("", "a")
		pretending := silentSource{b, func(d *leasedDelivery) ack.Delivery { return idleDelivery{d} }}
		(&script{}).start(t, run, pretending, newOutage(), ack.Options{})
		began := time.Now()
		for _, outage := range []time.Duration{7 * time.Minute, 5 * time.Hour} {
			time.Sleep(outage - time.Since(began))
			assert.Equal(t, usualDeliveries(outage), b.deliveries("a"), "within %v", outage)
		}
	})
}

func TestDuplicateInOneOutageDoesNotSlowTheNext(t *testing.T) {
	onBothConsumers(t, func(t *testing.T, run consumer) {
		b := newLeasingBroker(&leasingBroker{})
		b.send("", "a")
		db := newOutage()
		s := &script{}
		s.start(t, run, silentSource{Source: b}, db, ack.Options{})
		time.Sleep(90 * time.Second)
		b.send("", "a")
		time.Sleep(time.Minute)
		db.down.Store(false)
		time.Sleep(30 * time.Minute)

		db.down.Store(true)
		b.send("", "b")
		time.Sleep(9 * time.Minute)
		db.down.Store(false)
		time.Sleep(resumesWithin)
		assert.Contains(t, s.succeeded(), "b")
	})
}

func TestDeliveryThatWaitsOutItsDelayHoldsUpNoOther(t *testing.T) {
	onBothConsumers(t, func(t *testing.T, run consumer) {
		b := newLeasingBroker(&leasingBroker{})
		b.send("", "a")
		(&script{}).start(t, run, silentSource{Source: b}, newOutage(), ack.Options{Concurrency: 1})
		time.Sleep(5 * time.Minute)
		b.send("", "b")
		synctest.Wait()
		assert.Equal(t, 1, b.deliveries("b"))
	})
}

func TestConsumerHoldsABoundedNumberOfDeliveriesInAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLeasingBroker(&leasingBroker{})
		b.send("", numbered(10)...)
		payload := make([]byte, 16<<20)
		large := silentSource{b, func(d *leasedDelivery) ack.Delivery {
			d.message.Payload = payload
			return d
		}}
		contract := payments()
		contract.Fingerprints = map[uint32]func(ack.Message) ([]string, error){ // by default, each try hashes 16 MiB
			1: func(m ack.Message) ([]string, error) { return []string{m.Key}, nil },
		}
		g, err := ack.NewGate(newOutage(), contract, ack.Options{Logger: quiet, Concurrency: 1})
		require.NoError(t, err)
		startConsumer(t, func(ctx context.Context) error {
			return g.Run(ctx, large, func(context.Context, *ack.Attempt) (ack.Evidence, error) { return ack.Evidence{}, nil })
		})
		time.Sleep(3 * time.Minute)
		b.send("", "late")
		time.Sleep(time.Second)
		assert.Zero(t, b.deliveries("late"))
	})
}

func TestRestartsDuringAnOutageKeepTheDelayOfASilentSource(t *testing.T) {
	onBothConsumers(t, func(t *testing.T, run consumer) {
		const restarts, lifetime = 30, 20 * time.Second
		b := newLeasingBroker(&leasingBroker{})
		b.send("", "a")
		db := newOutage()
		for range restarts {
			stop := startConsumer(t, func(ctx context.Context) error {
				return run(ctx, silentSource{Source: b}, db, ack.Options{Logger: quiet}, (&script{}).handle)
			})
			time.Sleep(lifetime)
			stop()
		}
		assert.Equal(t, usualDeliveries(restarts*lifetime), b.deliveries("a"))
	})
}

func TestOutageLogsEachDeliveryOfASilentSourceOnce(t *testing.T) {
	onBothConsumers(t, func(t *testing.T, run consumer) {
		b := newLeasingBroker(&leasingBroker{})
		b.send("", "a")
		var log strings.Builder // its handler has a lock
		o := ack.Options{Logger: slog.New(slog.NewTextHandler(&log, nil))}
		stop := startConsumer(t, func(ctx context.Context) error {
			return run(ctx, silentSource{Source: b}, newOutage(), o, (&script{}).handle)
		})
		time.Sleep(time.Hour)
		stop()
		assert.Equal(t, b.deliveries("a"), strings.Count(log.String(), "ack: a message"))
	})
}

func TestGateExtendsADeliveryOfASilentSourceOnlyByItsOwnRules(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLeasingBroker(&leasingBroker{})
		b.send("", "a")
		contract := payments()
		contract.Lease.Length = 10 * time.Minute
		g, err := ack.NewGate(newStore(), contract, ack.Options{Logger: quiet})
		require.NoError(t, err)
		startConsumer(t, func(ctx context.Context) error {
			return g.Run(ctx, silentSource{Source: b}, func(ctx context.Context, _ *ack.Attempt) (ack.Evidence, error) {
				<-ctx.Done()
				return ack.Evidence{}, ctx.Err()
			})
		})
		time.Sleep(leasingTimeout + time.Second)
		assert.Equal(t, 2, b.deliveries("a"))
	})
}
