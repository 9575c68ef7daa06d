package ack_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const keepPeriod = 30 * 24 * time.Hour

// outliveKeep raises the watermark of the handler to now, and lets retention delete all its answers.
func (s *replayShop) outliveKeep() {
	s.Helper()
	s.deliver(succeeds, ack.Message{ID: "latest", Key: time.Now().String(), PublishedAt: time.Now()})
	s.takeRuns()
	time.Sleep(keepPeriod + time.Hour)
	s.prune(retention.Policy{Answers: keepPeriod})
	violations, err := storeadmin.Verify(s.Context(), s.db.Store, nil)
	require.NoError(s, err)
	assert.Empty(s, violations)
}

func (s *replayShop) answer(key string) *once.Answered {
	s.Helper()
	answered, err := s.db.ReadAnswer(s.Context(), "orders", key)
	require.NoError(s, err)
	return answered
}

// replays reports whether an operator's replay of a letter runs the handler.
func (s *replayShop) replays(key string) bool {
	defer s.start(idleSource(), succeeds)()
	return s.do(ops.Replay, key) == nil && len(s.takeRuns()) == 1
}

func (s *replayShop) countStuck() (stuck int) {
	s.Helper()
	overview, err := ops.ReadOverview(s.Context(), s.db)
	require.NoError(s, err)
	for _, place := range overview.Places {
		stuck += place.Stuck
	}
	return stuck
}

func TestIDOfAnUndatedMessageOutlivesItsAnswer(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		answered, refused := ack.Message{ID: "1", Key: "answered"}, ack.Message{ID: "2", Key: "refused"}
		s.deliver(succeeds, answered)
		s.deliver(func(context.Context) error { return once.Refuse(errors.New("ann@example.com")) }, refused)
		for range 2 {
			s.outliveKeep()
			assert.Empty(s, s.answer("answered").Answer)
			assert.Empty(s, s.answer("refused").Answer)
			assert.True(s, s.answer("refused").Refused)
			s.deliver(succeeds, answered, refused, ack.Message{ID: "3", Key: "answered", PublishedAt: time.Now()})
			assert.Empty(s, s.takeRuns())
			s.assertNoProblem()
		}

		s.deliver(succeeds, ack.Message{ID: "4", Key: "answered", Payload: []byte("other")}, ack.Message{ID: "5", Key: "new"})
		assert.Len(s, s.takeRuns(), 1)
		s.assertRefused(ops.Replay, "answered", "conflict")
	})
}

func TestPublishedNowForgetsUndatedMessages(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.options.PublishedNow = true
		for range 2 {
			s.deliver(succeeds, ack.Message{ID: "1", Key: "k", Kind: "paid"})
			assert.Len(s, s.takeRuns(), 1)
			s.outliveKeep()
			assert.Nil(s, s.answer("k"))
		}
	})
}

func TestLetterOfAFailedHandlerIsReplayedAtAnyAge(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		sent := s.giveUp("dated", "delivered again", "failed again")
		s.deliver(hasBug, ack.Message{ID: "1", Key: "undated"})
		s.outliveKeep()
		s.deliver(succeeds, sent[1]) // the watermark refuses it
		stop := s.start(idleSource(), hasBug)
		s.mark("failed again")
		stop()
		s.outliveKeep()

		assert.Equal(s, 4, s.countStuck())
		for _, key := range []string{"dated", "delivered again", "failed again", "undated"} {
			assert.True(s, s.replays(key), key)
		}
		s.assertNoProblem()
		s.outliveKeep()
		assert.Zero(s, s.rows())
		s.deliver(succeeds, sent...)
		assert.Empty(s, s.takeRuns())
		s.assertRefused(ops.Replay, "dated", "retention_gap")
	})
}

func TestProvisionalLetterIsReplayedAtAnyAge(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.options.AttemptLimit = 0
		s.giveUp("lost")
		s.outliveKeep()
		assert.Equal(s, 1, s.countStuck())
		assert.True(s, s.replays("lost"))
	})
}

func TestAnswerLeavesItsIDForTheLetterOfAnotherBody(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.giveUp("corrected")
		s.deliver(succeeds, datedOrder("corrected"), datedOrder("conflict"))
		s.deliver(succeeds, ack.Message{ID: "2", Key: "conflict", PublishedAt: time.Now()})
		s.outliveKeep()

		assert.Empty(s, s.answer("corrected").Answer)
		s.assertRefused(ops.Replay, "corrected", "conflict")
		assert.Nil(s, s.answer("conflict"))
		s.assertRefused(ops.Replay, "conflict", "conflict")
	})
}

func TestKeylessLetterIsLostToTheWatermark(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.deliver(succeeds, ack.Message{ID: "1", PublishedAt: time.Now()})
		s.outliveKeep()
		s.assertRefused(ops.Replay, "?1", "retention_gap")
	})
}

func TestLetterOfAnOlderReleaseIsSparedUnlessThatHasPrunedPastIt(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.giveUp("passed")
		s.outliveKeep()
		s.giveUp("later")
		s.change("dead_letters", driver.Put, func(row map[string]*any) { *row["pruning"] = nil })
		s.change("answers", driver.Put, func(row map[string]*any) { *row["answered_at"] = *row["published_at"] })
		s.outliveKeep()

		s.assertRefused(ops.Replay, "passed", "retention_gap")
		assert.True(s, s.replays("later"))
	})
}
