package engine_test

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// besideDistantTimers runs a test on an outbox without an old snapshot, whose driver obeys Until. The outbox has 30
// timers for next month, which an idle claim has seen. The test runs for a relay of all kinds, and for one of one kind.
func besideDistantTimers(t *testing.T, test func(o *backedUpOutbox)) {
	for _, kinds := range [][]string{nil, {"mail"}} {
		synctest.Test(t, func(t *testing.T) {
			o := newBackedUpOutbox(t, relay.ClaimEffects{Kinds: kinds})
			o.driver.snapshot = 0
			o.addTimers("distant", "mail", 30, 30*24*time.Hour)
			o.idle(o.request.Kinds, time.Second)
			test(o)
		})
	}
}

// addTimers creates an owner with timers of one kind.
func (o *backedUpOutbox) addTimers(owner, kind string, count int, delay time.Duration) {
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	c := durable.Commit{Owner: owner, Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload)}
	for i := range count {
		due := time.Now().Add(delay + time.Duration(i)*time.Second)
		c.Effects = append(c.Effects, durable.Intent{ID: strconv.Itoa(i), Kind: kind, Payload: payload, NotBefore: due})
	}
	_, err := o.db.CommitOwner(o.Context(), c)
	require.NoError(o, err)
}

// idle waits for messages of some kinds, and demands that none comes.
func (o *backedUpOutbox) idle(kinds []string, wait time.Duration) {
	claimed, err := o.db.ClaimEffects(o.Context(), relay.ClaimEffects{Relay: "r", Owners: 5, Kinds: kinds, Wait: wait})
	require.NoError(o, err)
	require.Empty(o, claimed)
}

// sendWhileAhead sends messages while the store's clock is an hour ahead.
func (o *backedUpOutbox) sendWhileAhead(count int) {
	o.driver.lateness = -time.Hour
	o.send(count, relay.Message{})
	o.driver.lateness = 0
}

func TestIdleClaimReadsOneDistantTimer(t *testing.T) {
	besideDistantTimers(t, func(o *backedUpOutbox) {
		before := o.driver.read
		o.idle(o.request.Kinds, 0)
		assert.Equal(o, 1, o.driver.read-before)
	})
}

func TestTimersArePunctualBesideDistantTimers(t *testing.T) {
	for _, delay := range []time.Duration{0, 2500 * time.Millisecond, 119 * time.Second, 2 * time.Minute, 10 * time.Minute} {
		besideDistantTimers(t, func(o *backedUpOutbox) {
			due := time.Now().Add(delay)
			o.addTimers("near", "mail", 1, delay)
			var claimed []relay.Claimed
			for len(claimed) == 0 && !time.Now().After(due) {
				var err error
				claimed, err = o.db.ClaimEffects(o.Context(), o.request)
				require.NoError(o, err)
			}
			assert.Len(o, claimed, 1)
			assert.WithinDuration(o, due, time.Now(), 0)
		})
	}
}

// There are more messages than one claim takes.
func TestMessagesFromAClockThatWasAheadDoNotWait(t *testing.T) {
	besideDistantTimers(t, func(o *backedUpOutbox) {
		began := time.Now()
		o.sendWhileAhead(12)
		for left := 12; left > 0; {
			left -= len(o.publish())
		}
		assert.Less(o, time.Since(began), time.Second)
	})
}

func TestRelayOfAnotherKindHidesNoMessageFromAClockThatWasAhead(t *testing.T) {
	besideDistantTimers(t, func(o *backedUpOutbox) {
		o.addTimers("others", "other", 30, 60*24*time.Hour)
		o.sendWhileAhead(1)
		o.idle([]string{"other"}, time.Minute)
		o.request.Wait = 0
		assert.Len(o, o.publish(), 1)
	})
}
