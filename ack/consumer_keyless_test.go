package ack_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A bodyKeySource takes the body of a letter as its key, if it is asked for one.
type bodyKeySource struct{ ack.Source }

func (bodyKeySource) DecodeLetter(e ack.Envelope) (ack.Message, error) {
	m := ack.Message{Payload: e.Body}
	if e.NeedsKey {
		m.Key = string(e.Body)
	}
	return m, nil
}

func TestReplayOfAKeylessLetterAsksForTheKeyAgain(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		body := []byte("order-1")
		s.deliver(succeeds, ack.Message{ID: "1", Payload: body}, ack.Message{ID: "2", Payload: body})
		assert.Contains(t, s.item("?1").Error, "it has no key")

		stop := s.start(idleSource(), succeeds)
		s.mark("?1")
		assert.Empty(t, s.takeRuns(), "this source finds no key either")
		stop()

		stop = s.start(bodyKeySource{idleSource()}, hasBug)
		s.mark("?1")
		assert.Len(t, s.takeRuns(), 1)
		stop()

		s.start(bodyKeySource{idleSource()}, succeeds)
		s.mark("?1", "?2")
		runs := s.takeRuns()
		require.Len(t, runs, 1, "both letters have one key")
		assert.Equal(t, "order-1", runs[0].Key)
		s.assertNoProblem()
	})
}

func TestKeylessMessageThatNobodyWouldKeepEndsTheConsumer(t *testing.T) {
	onBothConsumers(t, func(t *testing.T, run consumer) {
		b := newLeasingBroker(&leasingBroker{})
		b.sendChanged(func(m *ack.Message) { m.Key, m.Keeper = "", ack.KeptByNobody })
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		err := run(ctx, b, newStore(), ack.Options{Logger: quiet}, func(ack.Message) error { return nil })
		var malformed *countersign.MalformedError
		require.ErrorAs(t, err, &malformed)
		assert.Contains(t, malformed.Reason, "DropRejected")
		assert.Empty(t, b.departures())
	})
}
