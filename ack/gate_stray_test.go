package ack_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/stretchr/testify/assert"
)

// A message that somebody has published by hand to RabbitMQ has neither an id nor a time.
func TestGateRefusesAMessageWithoutKeyAndTimeAndGoesOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := newTimedSource(0)
		stray := newTimedDelivery("")
		stray.message.PublishedAt = time.Time{}
		source.oneShotBroker <- stray
		db := newStore()
		(&script{}).start(t, runGate, source, db, ack.Options{})
		assert.Equal(t, []string{"reject"}, stray.told())
		assert.Equal(t, []ack.Refusal{ack.Malformed}, refusalsOf(t, db))
		assert.Equal(t, []string{"ack"}, source.send("a").told())
	})
}
