package ack_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/retention"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var errBankClosed = ack.NotDone(ack.Safe(errors.New("the bank is closed")))

// gateOfOrders returns the contract of a gate that gives a message up at its first failure.
func gateOfOrders() ack.Contract {
	c := payments()
	c.OperationScope = "orders"
	c.Retry.AttemptLimit = 1
	return c
}

// startGate runs a gate whose calls end with failure, or succeed if that is nil.
func (s *replayShop) startGate(c ack.Contract, source ack.Source, failure error) (stop func()) {
	gate, err := ack.NewGate(s.db, c, s.options)
	require.NoError(s, err)
	ctx, cancel := context.WithCancel(s.Context())
	var running sync.WaitGroup
	running.Go(func() {
		assert.ErrorIs(s, gate.Run(ctx, source, func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.runs = append(s.runs, a.Message)
			return ack.Evidence{ID: "charge"}, failure
		}), context.Canceled)
	})
	stop = func() {
		cancel()
		running.Wait()
	}
	s.Cleanup(stop)
	synctest.Wait()
	return stop
}

// deliverToGate runs a gate for some messages, and forgets its calls.
func (s *replayShop) deliverToGate(c ack.Contract, failure error, messages ...ack.Message) {
	source := make(handFedSource)
	defer s.startGate(c, source, failure)()
	for _, m := range messages {
		source <- m
		time.Sleep(time.Millisecond)
	}
	s.takeRuns()
}

func (s *replayShop) record(key string) ack.Record {
	r, err := s.db.GetEvidence(s.Context(), "orders:"+key)
	require.NoError(s, err)
	return r
}

func datedOrder(key string) ack.Message {
	return ack.Message{ID: key, Key: key, Kind: "paid", Subject: "orders", Payload: []byte(key), PublishedAt: time.Now()}
}

func TestReplayReopensTheRecordOfAGate(t *testing.T) {
	for name, isReopened := range map[string]bool{"by itself": false, "after a retry": true} {
		t.Run(name, func(t *testing.T) {
			inReplayShop(t, func(s *replayShop) {
				sent := datedOrder("k")
				s.deliverToGate(gateOfOrders(), errBankClosed, sent)
				assert.True(s, s.item("k").ReplayReopens)
				if isReopened {
					require.NoError(s, s.do(ops.Retry, "k"))
				}
				stop := s.startGate(gateOfOrders(), idleSource(), errBankClosed)
				s.mark("k")
				assert.Len(s, s.takeRuns(), 1, "a replay is one attempt")
				assert.Equal(s, "the replay has failed: the bank is closed", s.item("k").Error)
				stop()

				s.startGate(gateOfOrders(), idleSource(), nil)
				s.mark("k")
				runs := s.takeRuns()
				require.Len(s, runs, 1)
				assert.Equal(s, sent.Payload, runs[0].Payload)
				assert.Equal(s, sent.Kind, runs[0].Kind)
				assert.Equal(s, ack.Acknowledged, s.record("k").State)
				s.assertNoProblem()
				s.assertRefused(ops.Replay, "k", "handled")
			})
		})
	}
}

func TestReplayWaitsForItsGateAndCanBeWithdrawn(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.deliverToGate(gateOfOrders(), errBankClosed, datedOrder("withdrawn"), datedOrder("k"))
		s.mark("withdrawn", "k")
		assert.Equal(s, "replaying", s.item("k").State)
		require.NoError(s, s.do(ops.Withdraw, "withdrawn"))

		s.start(idleSource(), succeeds)
		assert.Empty(s, s.takeRuns(), "a handler of Once with the gate's name")
		s.startGate(gateOfOrders(), idleSource(), nil)
		assert.Len(s, s.takeRuns(), 1)
		assert.Equal(s, ack.TerminalFailure, s.record("withdrawn").State)
	})
}

func TestGateLeavesTheLettersOfOnceAlone(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.giveUp("k")
		s.startGate(gateOfOrders(), idleSource(), nil)
		s.mark("k")
		assert.Empty(s, s.takeRuns())
	})
}

func TestLettersOfAGateAreReplayedFromEitherList(t *testing.T) {
	for _, f := range []ops.Filter{{}, {State: "dead_letter"}} {
		inReplayShop(t, func(s *replayShop) {
			s.deliverToGate(gateOfOrders(), errBankClosed, datedOrder("a"), datedOrder("b"))
			items := s.list(f)
			require.Len(s, items, 2)
			assert.Contains(s, items[0].Actions, ops.Replay)
			outcome, err := ops.DoAll(s.Context(), s.db, ops.Decision{Action: ops.Replay, Operator: "ann", Reason: "fixed"}, items, nil)
			require.NoError(s, err)
			assert.Equal(s, 2, outcome.Done, f.State)
		})
	}
}

func TestReplayRepeatsNoCallInDoubt(t *testing.T) {
	timeout := errors.New("timeout")
	inReplayShop(t, func(s *replayShop) {
		c := gateOfOrders()
		c.Retry.AttemptLimit = 5 // so a delivery would repeat the call under its key
		s.deliverToGate(c, errBankClosed, datedOrder("k"))
		time.Sleep(deadletter.LongestSilence + time.Second)
		s.mark("k")
		s.deliverToGate(c, timeout, ack.Message{ID: "k", Key: "k", Payload: []byte("k")})

		s.startGate(c, idleSource(), nil)
		assert.Contains(s, s.item("k").Error, "nobody knows yet whether its call has happened")
		s.assertRefused(ops.Replay, "k", "in_doubt")
		assert.Empty(s, s.takeRuns())

		_, err := ack.Resolve(s.Context(), s.db, ack.Resolution{Record: s.record("k"), Operator: "ann", Absent: true})
		require.NoError(s, err)
		s.mark("k")
		assert.Len(s, s.takeRuns(), 1)
	})
}

func TestReplayThatFindsAnOpenCallUnderItsNewKeyMakesNoCall(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		c := gateOfOrders()
		c.Retry.AttemptLimit = 5
		s.deliverToGate(c, errors.New("timeout"), datedOrder("k"), ack.Message{ID: "1", Payload: []byte("k")})
		s.startGate(c, bodyKeySource{idleSource()}, nil)
		s.mark("?1")
		assert.Empty(s, s.takeRuns())
		s.assertRefused(ops.Replay, "k", "in_doubt")
	})
}

func TestReplayOfAFoundCallOnlyCommitsLocally(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		c := gateOfOrders()
		c.CommitLocally = func(context.Context, ack.Record) (string, error) { return "row", nil }
		s.deliverToGate(c, errors.New("timeout"), datedOrder("k"))
		time.Sleep(deadletter.LongestSilence + time.Second)
		_, err := ack.Resolve(s.Context(), s.db, ack.Resolution{Record: s.record("k"), Operator: "ann", Evidence: "charge"})
		require.NoError(s, err)
		s.startGate(c, idleSource(), nil)
		s.mark("k")
		assert.Empty(s, s.takeRuns())
		assert.Equal(s, "row", s.record("k").Reference)
		s.assertNoProblem()
	})
}

func TestLetterOfAGateStaysWhileItCanBeReopened(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		other := datedOrder("k")
		other.Payload = []byte("another message with the same id")
		undated := ack.Message{ID: "u", Key: "undated"}
		s.deliverToGate(gateOfOrders(), errBankClosed, datedOrder("k"), other, undated, datedOrder("erased"))
		require.NoError(s, s.do(ops.Erase, "erased"))
		time.Sleep(40 * day)
		s.prune(retention.Policy{})
		assert.Empty(s, s.record("erased").Key)
		letters, err := ops.ReadDeadLetters(s.Context(), s.db, subjectOfLetter("k"))
		require.NoError(s, err)
		assert.Len(s, letters, 1, "the conflict has expired")
		places, err := ops.Status(s.Context(), s.db)
		require.NoError(s, err)
		assert.Equal(s, 2, places[0].Stuck)

		stop := s.startGate(gateOfOrders(), idleSource(), nil)
		s.mark("k", "undated")
		assert.Len(s, s.takeRuns(), 2)
		stop()
		time.Sleep(3 * day)
		s.prune(retention.Policy{})
		assert.Zero(s, s.rows())
		assert.Empty(s, s.record("k").Key)
	})
}

func TestConflictBesideTheLetterOfAGateIsNotReplayed(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		other := datedOrder("k")
		other.Payload = []byte("another message with the same id")
		s.deliverToGate(gateOfOrders(), errBankClosed, datedOrder("k"), other)
		s.startGate(gateOfOrders(), idleSource(), nil)
		s.mark("k")
		runs := s.takeRuns()
		require.Len(s, runs, 1)
		assert.Equal(s, "k", string(runs[0].Payload))
		s.assertRefused(ops.Replay, "k", "conflict")
	})
}

func TestGateReplaysWhatItDidNotAdmitAtFirst(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		old := gateOfOrders()
		old.SchemaVersions = []uint32{0}
		newer := datedOrder("newer")
		newer.SchemaVersion = 2
		s.deliverToGate(old, nil, newer, ack.Message{ID: "1", Payload: []byte("a")}, ack.Message{ID: "2", Payload: []byte("b")})

		stop := s.startGate(old, idleSource(), nil)
		s.mark("newer", "?1")
		assert.Empty(s, s.takeRuns())
		stop()

		stop = s.startGate(gateOfOrders(), bodyKeySource{idleSource()}, errBankClosed)
		s.mark("newer", "?1")
		assert.Len(s, s.takeRuns(), 2)
		stop()

		stop = s.startGate(gateOfOrders(), bodyKeySource{idleSource()}, nil)
		s.mark("?2")
		stop()
		time.Sleep(40 * day)
		s.prune(retention.Policy{})
		s.startGate(gateOfOrders(), idleSource(), nil)
		s.mark("newer", "a")
		assert.Len(s, s.takeRuns(), 3)
		s.assertNoProblem()
	})
}

// changesOf returns messages of one order key, whose keys are not in the order of the alphabet.
func changesOf(orderKey string, n int, publishedAt time.Time) (messages []ack.Message, keys []string) {
	for i := range n {
		m := datedOrder(fmt.Sprint(i * 7919 % 1000))
		m.OrderKey, m.PublishedAt = orderKey, publishedAt
		messages, keys = append(messages, m), append(keys, m.Key)
	}
	return messages, keys
}

func (s *replayShop) takeKeys() (keys []string) {
	for _, m := range s.takeRuns() {
		keys = append(keys, m.Key)
	}
	return keys
}

func TestRunningConsumersReplayAnOrderKeyOldestFirst(t *testing.T) {
	for name, c := range map[string]struct {
		isGate, hasTimes bool
		orderKey         string
		letters          int
	}{
		"equal times": {hasTimes: true, orderKey: "ann", letters: 250},
		"no times":    {orderKey: "ann", letters: 12},
		"binary key":  {orderKey: "\xff\x00", letters: 12},
		"long key":    {orderKey: strings.Repeat("k", 2000), letters: 12},
		"gate":        {isGate: true, hasTimes: true, orderKey: "ann", letters: 12},
	} {
		t.Run(name, func(t *testing.T) {
			inReplayShop(t, func(s *replayShop) {
				var publishedAt time.Time
				if c.hasTimes {
					publishedAt = time.Now()
				}
				messages, keys := changesOf(c.orderKey, c.letters, publishedAt)
				start := func(isFixed bool) (stop func()) {
					switch {
					case c.isGate && isFixed:
						return s.startGate(gateOfOrders(), idleSource(), nil)
					case c.isGate:
						return s.startGate(gateOfOrders(), idleSource(), errBankClosed)
					case isFixed:
						return s.start(idleSource(), succeeds)
					}
					return s.start(idleSource(), hasBug)
				}
				if c.isGate {
					s.deliverToGate(gateOfOrders(), errBankClosed, messages...)
				} else {
					s.deliver(hasBug, messages...)
				}
				stop := start(false)
				s.mark(keys[0]) // it fails again, and keeps its place
				stop()
				s.takeRuns()

				for range 3 {
					start(true)
				}
				var items []ops.Item
				for _, key := range slices.Backward(keys) {
					story, err := ops.Show(s.Context(), s.db, subjectOfLetter(key), ops.ShowOptions{})
					require.NoError(s, err)
					items = append(items, story.Items[0])
				}
				_, err := ops.DoAll(s.Context(), s.db, ops.Decision{Action: ops.Replay, Operator: "ann", Reason: "fixed"}, items, nil)
				require.NoError(s, err)
				assert.Equal(s, keys, s.takeKeys())
			})
		})
	}
}

func TestReplayInDoubtBlocksNoLaterLetter(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		messages, keys := changesOf("ann", 4, time.Now())
		s.deliverToGate(gateOfOrders(), errBankClosed, messages...)
		s.mark(keys[2], keys[0], keys[3], keys[1])
		s.startGate(gateOfOrders(), idleSource(), errors.New("timeout"))
		assert.Equal(s, keys, s.takeKeys())
	})
}
