package otel_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/observe/internal/waiting"
	"github.com/countersign/countersign/observe/otel"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
)

func TestGauges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, s := newRecorder(sdktrace.NeverSample()), &waiting.Store{}
		require.NoError(t, otel.RegisterGauges(observe.New(s, observe.Options{}), r.options))
		assert.Equal(t, []string{
			"countersign.effects.oldest_age kind=mail: 3600",
			"countersign.effects.oldest_age kind=sms: 0",
			"countersign.effects.parked kind=mail: 0",
			"countersign.effects.parked kind=sms: 4",
			"countersign.jobs.oldest_age queue=shop,trigger=send: 60",
			"countersign.jobs.quarantined queue=shop,trigger=send: 1",
			"countersign.jobs.waiting queue=shop,trigger=send: 3",
			"countersign.messages.given_up : 0",
			"countersign.messages.unknown_outcome : 5",
			"countersign.observers.lag observer=reader,sequence=shop/eu/log: 8",
			"countersign.observers.quarantined observer=reader,sequence=shop/eu/log: 2",
			"countersign.store.up : 1",
		}, r.metrics(t))
		time.Sleep(time.Second)
		assert.Contains(t, r.metrics(t), "countersign.jobs.oldest_age queue=shop,trigger=send: 61")
		s.Err = errors.New("gone")
		time.Sleep(observe.DefaultInterval)
		assert.Equal(t, []string{"countersign.store.up : 0"}, r.metrics(t))
	})
}

// A store with many queues does not get series for each. The rest is counted together.
func TestGaugesAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRecorder(sdktrace.NeverSample())
		require.NoError(t, otel.RegisterGauges(observe.New(&waiting.Store{Namespaces: 999}, observe.Options{}), r.options))
		for range 2 {
			all := r.metrics(t)
			assert.Equal(t, 3*201+9, len(all)) // Len would print them all
			assert.Contains(t, all, "countersign.jobs.waiting queue=_OTHER,trigger=_OTHER: 2400")
		}
	})
}
