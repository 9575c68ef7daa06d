package ack_test

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func messageWithoutTime(key string) ack.Message {
	m := message(key, "")
	m.PublishedAt = time.Time{}
	return m
}

// pruneAfterAYear lets every retention end, and returns the keys of the records that are left.
func pruneAfterAYear(t *testing.T, db *memory.Store) (keys []string) {
	t.Helper()
	time.Sleep(365 * day)
	_, err := db.PruneEvidence(t.Context(), 0)
	require.NoError(t, err)
	page, err := db.ListEvidence(t.Context(), ack.ListEvidence{})
	require.NoError(t, err)
	for _, r := range page.Records {
		keys = append(keys, strings.TrimPrefix(r.Key, "shop/payments:"))
	}
	return keys
}

// A replay can lose the time of a message or add one, so one delivery without a time keeps the record.
func TestGateKeepsTheRecordOfAMessageWithoutATime(t *testing.T) {
	for _, effect := range []ack.EffectShape{ack.ExternalWithKey, ack.LocalAtomic} {
		synctest.Test(t, func(t *testing.T) {
			db := memory.New()
			contract := payments()
			contract.Effect = effect
			charges := 0
			charge := func(context.Context, *ack.Attempt) (ack.Evidence, error) {
				charges++
				return ack.Evidence{ID: "charge"}, nil
			}
			if effect == ack.LocalAtomic {
				charge = ack.Atomic(db, func(context.Context, *memory.Tx, *ack.Attempt) (ack.Evidence, error) {
					return ack.Evidence{ID: "charge"}, nil
				})
			}
			deliver := func(messages ...ack.Message) {
				for _, m := range messages {
					b := newBroker(m)
					run(t, db, contract, b, charge)
					assert.Equal(t, []string{"ack"}, b.told[m.Key], "%s with %s", m.Key, effect)
				}
			}
			deliver(message("dated", ""), messageWithoutTime("undated"))
			deliver(message("loses", ""), messageWithoutTime("loses"))
			deliver(messageWithoutTime("gains"), message("gains", ""))
			assert.Equal(t, []string{"gains", "loses", "undated"}, pruneAfterAYear(t, db), effect)

			violations, err := storeadmin.Verify(t.Context(), db.Store, nil)
			require.NoError(t, err)
			assert.Empty(t, violations)

			before := charges
			deliver(messageWithoutTime("undated"), messageWithoutTime("loses"), messageWithoutTime("gains"))
			assert.Equal(t, before, charges)
			deliver(messageWithoutTime("new")) // pruning has not made such messages too old
		})
	}
}

func TestGateWarnsOnceOfMessagesWithoutATime(t *testing.T) {
	for evidence, warnings := range map[time.Duration]int{2 * day: 1, 0: 0} {
		var log bytes.Buffer
		contract := payments()
		contract.Retention.Evidence = evidence
		g, err := ack.NewGate(memory.New(), contract, ack.Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		require.NoError(t, err)
		b := newBroker(messageWithoutTime("a"), messageWithoutTime("b"), messageWithoutTime("c"))
		err = g.Run(t.Context(), b, func(context.Context, *ack.Attempt) (ack.Evidence, error) {
			return ack.Evidence{ID: "charge"}, nil
		})
		require.ErrorIs(t, err, countersign.ErrClosed)
		assert.Equal(t, warnings, strings.Count(log.String(), "no time of publication"), "evidence for %v", evidence)
	}
}

// Only the record protects against a repetition. Dead letters, which have the bodies, expire unless they can be
// reopened.
func TestGatePrunesTheLettersOfMessagesWithoutATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		contract := payments()
		contract.SchemaVersions = []uint32{0}
		unreadable := messageWithoutTime("unreadable")
		unreadable.SchemaVersion = 1
		b := newBroker(messageWithoutTime("declined"), unreadable)
		run(t, db, contract, b, func(context.Context, *ack.Attempt) (ack.Evidence, error) {
			return ack.Evidence{}, ack.Never(assert.AnError)
		})
		require.NotZero(t, rowsOfFailures(t, db))
		assert.Equal(t, []string{"declined"}, pruneAfterAYear(t, db))
		assert.Zero(t, rowsOfFailures(t, db))
		refused, err := db.ListRefusedDeliveries(t.Context(), ack.ListRefusedDeliveries{})
		require.NoError(t, err)
		assert.Empty(t, refused.Deliveries)
	})
}
