package command_test

import (
	"context"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestDeadLettersAreReplayedOneOrAll(t *testing.T) {
	clock := &stillClock{time.Now()}
	s, db := newServerAt(t, clock)
	for _, origin := range []deadletter.Origin{
		{Key: "orders:1", MessageID: "1", Handler: "orders"},
		{Key: "orders:2", MessageID: "2", Handler: "orders"},
		{Key: "orders:3", MessageID: "3", Provisional: true}, // of a gate
		{Key: "returns:1", MessageID: "1", Handler: "returns"},
	} {
		origin.Delivery = "d"
		_, err := port.Of(db).Letters().KeepLetter(t.Context(), deadletter.Letter{Origin: origin})
		require.NoError(t, err)
	}
	assert.Contains(t, s.run(0, "show delivery/orders:1"), " replay -seen L")
	assert.Contains(t, s.run(0, "replay -dry-run -reason fixed delivery/orders:1"), "would be replaying")
	assert.Contains(t, s.run(0, "replay -operator ann -reason fixed delivery/orders:1"), "is now replaying")
	assert.Contains(t, s.run(1, "replay -reason fixed delivery/orders:1"), "marked for replay already")
	assert.Contains(t, s.run(0, "withdraw -reason early delivery/orders:1"), "is now dead_letter")
	acts := s.run(0, "acts") // they have the same time, and so any order
	assert.Regexp(t, `ann +replay .* fixed`, acts)
	assert.Regexp(t, `withdraw .* early`, acts)

	preview := s.run(0, "replay -reason fixed -name orders -dry-run")
	assert.Contains(t, preview, "would replay 2 of 3 records")
	assert.Contains(t, preview, "because its broker has delivered it within the last hour")
	out := s.run(1, "replay -reason fixed -name orders "+regexp.MustCompile(`-all -seen \w+`).FindString(preview))
	assert.Contains(t, out, "2 done, 0 changed meanwhile, 1 refused")
	assert.Contains(t, s.run(1, "status"), "2 are marked for replay")
	assert.Contains(t, s.run(0, "withdraw -reason early -all -dry-run"), "would withdraw 2 of 2 records")
}

func TestNameOfAHandlerCanHaveAColon(t *testing.T) {
	s, db := newServerAt(t, &stillClock{time.Now()})
	for _, handler := range []string{"shop:orders", "shop:returns"} {
		origin := deadletter.Origin{Key: handler + ":1", MessageID: "1", Handler: handler, Delivery: "d"}
		_, err := port.Of(db).Letters().KeepLetter(t.Context(), deadletter.Letter{Origin: origin})
		require.NoError(t, err)
	}
	assert.Contains(t, s.run(0, "replay -reason fixed -name shop:orders -dry-run"), "would replay 1 of 1 record")
}

func TestRetryReopensExhaustedMessagesOfAGate(t *testing.T) {
	s, db := newServerAt(t, &stillClock{time.Now()})
	for _, key := range []string{"shop/payments:1", "shop/payments:2"} {
		_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{
			Key: key, Delivery: "d", Fingerprints: []ack.Fingerprint{{Version: 1}}, Owner: "worker", Attempt: "1",
			Terms: ack.Terms{Effect: ack.ExternalWithKey, Lease: time.Minute, AttemptLimit: 1},
			Steps: []ack.Step{{Event: ack.Denied, Value: "the bank is down"}},
		})
		require.NoError(t, err)
	}
	assert.Contains(t, s.run(0, "retry -reason everything -all"), "0 records", "a script that retries all jobs reopens no payment")

	assert.NotContains(t, s.run(0, "show delivery/shop%2Fpayments:1"), "never handled again")

	preview := s.run(0, "retry -reason back -name shop/payments -dry-run deliveries")
	assert.Contains(t, preview, "would retry 2")
	assert.Contains(t, preview, "may have compensated")
	confirmation := regexp.MustCompile(`-all -seen \w+`).FindString(preview)
	assert.Contains(t, s.run(0, "retry -reason back -name shop/payments "+confirmation+" deliveries"), "2 done")
	assert.Contains(t, s.run(1, "retry -reason again delivery/shop%2Fpayments:1"), "somebody was first")
}

func TestReplayOfAGatesLettersWarnsOfCompensation(t *testing.T) {
	s, db := newServerAt(t, &stillClock{time.Now()})
	for _, id := range []string{"1", "2"} {
		origin := deadletter.Origin{Key: "payments:" + id, MessageID: id, Delivery: "d"}
		_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{
			Key: origin.Key, Delivery: "d", Fingerprints: []ack.Fingerprint{{Version: 1}}, Owner: "worker", Attempt: "1",
			Terms: ack.Terms{Effect: ack.ExternalWithKey, Lease: time.Minute, AttemptLimit: 1},
			Steps: []ack.Step{{Event: ack.Denied, Value: "the bank is down"}},
		})
		require.NoError(t, err)
		_, err = port.Of(db).Letters().KeepLetter(t.Context(), deadletter.Letter{Origin: origin})
		require.NoError(t, err)
	}
	shown := s.run(0, "show delivery/payments:1")
	assert.Contains(t, shown, "is handled again only after a replay")
	assert.NotContains(t, shown, "send the message again")
	assert.Regexp(t, `would be replaying.*\n.*may have compensated`, s.run(0, "replay -dry-run -reason back delivery/payments:1"))

	preview := s.run(0, "replay -reason back -name payments -dry-run")
	assert.Contains(t, preview, "may have compensated")
	confirmation := regexp.MustCompile(`-all -seen \w+`).FindString(preview)
	assert.Contains(t, s.run(0, "replay -reason back -name payments "+confirmation), "2 done")
	assert.Contains(t, s.run(1, "status"), "2 are marked for replay")
}

func TestShowDoesNotCallTheConflictOfAGateDone(t *testing.T) {
	s, db := newServerAt(t, &stillClock{time.Now()})
	_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{
		Key: "payments:1", Delivery: "d", Fingerprints: []ack.Fingerprint{{Version: 1}}, Owner: "worker", Attempt: "1",
		Terms: ack.Terms{Effect: ack.LocalAtomic, Lease: time.Minute}, KindSum: deadletter.SumOfKind("paid"),
		Steps: []ack.Step{
			{Event: ack.Evidenced, Value: "row"}, {Event: ack.LocalCommitted, Value: "row"}, {Event: ack.Acknowledging},
		},
	})
	require.NoError(t, err)
	require.Contains(t, s.run(0, "show delivery/payments:1"), "is done")

	origin := deadletter.Origin{Key: "payments:1", MessageID: "1", Delivery: "d", KindSum: deadletter.SumOfKind("cancelled")}
	_, err = port.Of(db).Letters().KeepLetter(t.Context(), deadletter.Letter{Origin: origin})
	require.NoError(t, err)
	shown := s.run(0, "show delivery/payments:1")
	assert.Contains(t, shown, "send it under a new key")
	assert.Contains(t, shown, "is a dead letter")
	assert.NotContains(t, shown, "is done")
}

func TestShowAsksForANewKeyIfAnotherMessageHasTakenThatOfALetter(t *testing.T) {
	s, db := newServerAt(t, &stillClock{time.Now()})
	_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{
		Key: "orders:1", Delivery: "d", Fingerprints: []ack.Fingerprint{{Version: deadletter.PayloadVersion}},
		Malformed: "the handler has failed", Refusal: ack.Exhausted,
	})
	require.NoError(t, err)
	origin := deadletter.Origin{Key: "orders:1", MessageID: "1", Handler: "orders", Delivery: "d"}
	_, err = port.Of(db).Letters().KeepLetter(t.Context(), deadletter.Letter{Origin: origin})
	require.NoError(t, err)
	other := once.Message{Handler: "orders", ID: "1", Body: []byte("corrected")}
	_, err = once.Do(t.Context(), db, other, func(context.Context, *memory.Tx) (int, error) { return 0, nil })
	require.NoError(t, err)

	shown := s.run(0, "show delivery/orders:1")
	assert.Contains(t, shown, "send it under a new key")
	assert.NotContains(t, shown, "fix the cause and send it again")
}

func TestNamedLettersAreRequestedOldestFirst(t *testing.T) {
	clock := &stillClock{time.Now()}
	s, db := newServerAt(t, clock)
	for n, id := range []string{"c", "a", "b"} {
		origin := deadletter.Origin{Key: "orders:" + id, MessageID: id, Handler: "orders", Delivery: "d", OrderKey: "ann"}
		origin.PublishedAt = time.Now().Add(time.Duration(n-10) * time.Minute)
		_, err := port.Of(db).Letters().KeepLetter(t.Context(), deadletter.Letter{Origin: origin})
		require.NoError(t, err)
	}
	out := s.run(0, "replay -reason fixed delivery/orders:a delivery/orders:b delivery/orders:c")
	assert.Regexp(t, "orders:c .*orders:a .*orders:b ", strings.ReplaceAll(out, "\n", " "))
}
