package ack_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A replayShop has consumers of the handler "orders" that give a message up at its first failure.
type replayShop struct {
	*testing.T
	db      *memory.Store
	options ack.Options

	mu   sync.Mutex
	runs []ack.Message
}

func inReplayShop(t *testing.T, test func(s *replayShop)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		test(&replayShop{T: t, db: memory.New(), options: ack.Options{AttemptLimit: 1, Logger: slog.New(slog.DiscardHandler)}})
	})
}

var errBug = ack.Safe(errors.New("no such column"))

func succeeds(context.Context) error { return nil }
func hasBug(context.Context) error   { return errBug }

func (s *replayShop) start(source ack.Source, handle func(context.Context) error) (stop func()) {
	return s.startOn(s.db, source, handle)
}

func (s *replayShop) startOn(db once.Database[*memory.Tx], source ack.Source, handle func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(s.Context())
	var running sync.WaitGroup
	running.Go(func() {
		assert.ErrorIs(s, ack.Once(ctx, source, db, "orders", func(ctx context.Context, _ *memory.Tx, m ack.Message) (int, error) {
			s.mu.Lock()
			s.runs = append(s.runs, m)
			s.mu.Unlock()
			return 1, handle(ctx)
		}, s.options), context.Canceled)
	})
	stop = func() {
		cancel()
		running.Wait()
	}
	s.Cleanup(stop)
	synctest.Wait()
	return stop
}

func idleSource() ack.Source { return decodingSource{make(handFedSource)} }

// deliver runs a consumer for some messages.
func (s *replayShop) deliver(handle func(context.Context) error, messages ...ack.Message) {
	source := make(handFedSource)
	defer s.start(decodingSource{source}, handle)()
	for _, m := range messages {
		source <- m
		time.Sleep(time.Millisecond)
	}
}

// takeRuns returns the messages that handlers have got since the last call.
func (s *replayShop) takeRuns() []ack.Message {
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	runs := s.runs
	s.runs = nil
	return runs
}

// giveUp makes dead letters of new messages, and returns these.
func (s *replayShop) giveUp(keys ...string) (messages []ack.Message) {
	for _, key := range keys {
		messages = append(messages, ack.Message{ID: "d-" + key, Key: key, Payload: []byte("body of " + key), PublishedAt: time.Now()})
	}
	s.deliver(hasBug, messages...)
	s.takeRuns()
	return messages
}

func subjectOfLetter(key string) countersign.Subject {
	return countersign.NewSubject(countersign.DeliverySubject, deadletter.Message{Handler: "orders", ID: key}.Key())
}

func (s *replayShop) do(action ops.Action, key string) error {
	_, err := ops.Do(s.Context(), s.db, ops.Decision{Action: action, Subject: subjectOfLetter(key), Operator: "ann", Reason: "fixed"})
	return err
}

func (s *replayShop) mark(keys ...string) {
	s.Helper()
	for _, key := range keys {
		require.NoError(s, s.do(ops.Replay, key))
	}
	synctest.Wait()
}

func (s *replayShop) assertRefused(action ops.Action, key, why string) {
	s.Helper()
	assert.Equal(s, &ops.ReplayError{Subject: subjectOfLetter(key), Why: why}, s.do(action, key))
}

func (s *replayShop) item(key string) ops.Item {
	s.Helper()
	synctest.Wait()
	story, err := ops.Show(s.Context(), s.db, subjectOfLetter(key), ops.ShowOptions{})
	require.NoError(s, err)
	return story.Items[0]
}

func (s *replayShop) list(f ops.Filter) []ops.Item {
	s.Helper()
	f.Kind = countersign.DeliverySubject
	page, err := ops.List(s.Context(), s.db, f)
	require.NoError(s, err)
	return page.Items
}

func (s *replayShop) status() (notes string) {
	s.Helper()
	all, err := ops.Status(s.Context(), s.db)
	require.NoError(s, err)
	for _, b := range all {
		notes += b.Note
	}
	return notes
}

func (s *replayShop) assertNoProblem() {
	s.Helper()
	synctest.Wait()
	for _, f := range []ops.Filter{{}, {State: "refused"}, {State: "dead_letter"}, {State: "replaying"}} {
		assert.Empty(s, s.list(f), f.State)
	}
	assert.Empty(s, s.status())
}

func (s *replayShop) prune(p retention.Policy) {
	s.Helper()
	_, err := retention.PruneAll(s.Context(), s.db, p, nil)
	require.NoError(s, err)
}

// rows counts the letters, the refusals and the marks.
func (s *replayShop) rows() (n int) {
	for _, table := range engine.Tables() {
		for row, err := range engine.Rows(s.Context(), s.db.Store, table) {
			require.NoError(s, err)
			isMark := table.Name == "store" && strings.HasPrefix(row[0].(string), "replays/")
			if isMark || table.Name == "dead_letters" || table.Name == "refused_deliveries" {
				n++
			}
		}
	}
	return n
}

func TestReplayedMessageIsTheOriginal(t *testing.T) {
	headers := ack.Headers{{Name: "twice", Value: []byte{0xff}}, {Name: "twice", Value: []byte{}}}
	published := time.Date(1999, 1, 1, 0, 0, 0, 123_456_789, time.UTC)
	for name, m := range map[string]ack.Message{
		"all fields": {
			Key: "k", Payload: []byte{0, 0xff}, SchemaVersion: 7, PublishedAt: published, Kind: "kind\xff", Subject: "subject", Headers: headers,
			OrderKey: "\xff\x00", OrderedBySource: true, Traceparent: "parent", Tracestate: "state",
		},
		"tombstone":  {Key: "k"},
		"empty body": {Key: "k", Payload: []byte{}},
		"long key":   {Key: strings.Repeat("k", countersign.MaxIdentityBytes)},
		"position":   {Key: "d", IDIsPosition: true, PublishedAt: published},
	} {
		t.Run(name, func(t *testing.T) {
			inReplayShop(t, func(s *replayShop) {
				m.ID = "d"
				m.ReceiveCount = 1
				s.deliver(hasBug, m)
				s.start(idleSource(), succeeds)
				s.mark(m.Key)
				runs := s.takeRuns()
				require.Len(s, runs, 2)
				runs[1].PublishedAt = runs[1].PublishedAt.UTC()
				assert.Equal(s, runs[0], runs[1])
				assert.Equal(s, "handled", s.item(m.Key).State)
				s.assertNoProblem()
			})
		})
	}
}

func TestReplayHasItsEffectOnceAmongConsumersAndRedeliveries(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		var keys []string
		for n := range 20 { // more than one look finds
			keys = append(keys, fmt.Sprint(n))
		}
		messages := s.giveUp(keys...)
		preview := s.list(ops.Filter{State: "dead_letter"})
		source := make(handFedSource)
		for range 3 {
			s.start(decodingSource{source}, succeeds)
		}
		var all sync.WaitGroup
		var done atomic.Int64
		for range 2 { // a double click
			all.Go(func() {
				outcome, err := ops.DoAll(s.Context(), s.db, ops.Decision{Action: ops.Replay, Operator: "ann", Reason: "fixed"}, preview, nil)
				assert.NoError(s, err)
				done.Add(int64(outcome.Done))
			})
		}
		for _, m := range messages[10:] {
			source <- m
		}
		all.Wait()
		var handled []string
		for _, m := range s.takeRuns() {
			handled = append(handled, m.Key)
		}
		assert.ElementsMatch(s, keys, handled)
		log, err := s.db.ListActs(s.Context(), audit.ListActs{})
		require.NoError(s, err)
		assert.Len(s, log.Acts, int(done.Load()))
		assert.LessOrEqual(s, len(log.Acts), len(keys))
		s.assertNoProblem()
	})
}

func TestFailedReplayIsADeadLetterAgain(t *testing.T) {
	for name, handle := range map[string]func(context.Context) error{
		"another bug": func(context.Context) error { return ack.Safe(errors.New("another bug")) },
		"panic":       func(context.Context) error { panic("it panics") },
		"stopped after": func(ctx context.Context) error {
			<-ctx.Done()
			return ack.Safe(errors.New("stopped after"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			inReplayShop(t, func(s *replayShop) {
				s.giveUp("k")
				s.options.AttemptLimit = 0
				s.options.MaxExtension = 2 * time.Minute
				preview := s.list(ops.Filter{})
				s.start(idleSource(), handle)
				s.mark("k")
				time.Sleep(10 * time.Minute)
				assert.Len(s, s.takeRuns(), 1)
				item := s.item("k")
				assert.Equal(s, "refused", item.State)
				assert.Contains(s, item.Error, "the replay has failed")
				assert.NotContains(s, item.Error, "no such column")
				assert.Contains(s, item.Actions, ops.Replay)

				outcome, err := ops.DoAll(s.Context(), s.db, ops.Decision{Action: ops.Replay, Operator: "ann", Reason: "the form again"}, preview, nil)
				require.NoError(s, err)
				assert.Len(s, outcome.Changed, 1)
			})
		})
	}
}

// takeAndDie does what a process does that its letter kills.
func (s *replayShop) takeAndDie(taker string) bool {
	_, found, err := port.Of(s.db).Letters().TakeMark(s.Context(), deadletter.Taker{Handler: "orders", ID: taker})
	require.NoError(s, err)
	return found
}

func TestReplayGoesOnAfterACrashButNotForEver(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.giveUp("once", "always")
		s.mark("once")
		require.True(s, s.takeAndDie("first"))
		s.assertRefused(ops.Withdraw, "once", "running")
		stop := s.start(idleSource(), succeeds)
		assert.Empty(s, s.takeRuns())
		time.Sleep(deadletter.MarkLease + deadletter.MarkPoll)
		assert.Len(s, s.takeRuns(), 1)
		stop()

		s.mark("always")
		for n := range deadletter.MaxTakes {
			require.True(s, s.takeAndDie(fmt.Sprint(n)))
			time.Sleep(deadletter.MarkLease)
		}
		s.start(idleSource(), succeeds)
		assert.Empty(s, s.takeRuns())
		assert.Contains(s, s.item("always").Error, "its consumer has died or lost its lease 3 times")
	})
}

// A switchedStore has no transactions for handlers while it is away.
type switchedStore struct {
	*memory.Store
	isAway atomic.Bool
	delay  time.Duration // before each of them
}

func (s *switchedStore) InTx(ctx context.Context, body func(context.Context, *memory.Tx) error) error {
	if s.isAway.Load() {
		return countersign.ErrRetryable
	}
	time.Sleep(s.delay)
	return s.Store.InTx(ctx, body)
}

func TestStopsAndOutagesCostAReplayNothing(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.giveUp("k")
		s.mark("k")
		for range deadletter.MaxTakes + 1 {
			s.start(idleSource(), func(ctx context.Context) error {
				<-ctx.Done()
				return ctx.Err()
			})()
			assert.Len(s, s.takeRuns(), 1)
			time.Sleep(deadletter.MarkPoll)
		}
		db := &switchedStore{Store: s.db}
		db.isAway.Store(true)
		s.startOn(db, idleSource(), succeeds)
		time.Sleep(5 * time.Minute)
		assert.Equal(s, "replaying", s.item("k").State)
		db.isAway.Store(false)
		time.Sleep(2 * deadletter.MarkPoll)
		assert.Len(s, s.takeRuns(), 1)
		s.assertNoProblem()
	})
}

func TestSlowReplayKeepsItsMark(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.giveUp("k")
		s.mark("k")
		s.startOn(&switchedStore{Store: s.db, delay: 5 * deadletter.MarkLease}, idleSource(), succeeds)
		time.Sleep(4 * deadletter.MarkLease)
		assert.False(s, s.takeAndDie("another"))
		assert.NotContains(s, s.status(), "nobody takes")
		time.Sleep(2 * deadletter.MarkLease)
		s.assertNoProblem()
	})
}

func TestReplayWaitsForItsShareOfTheConcurrency(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.giveUp("letter")
		s.options.Concurrency = 1
		source := make(handFedSource)
		s.startOn(&switchedStore{Store: s.db, delay: time.Second}, decodingSource{source}, succeeds)
		source <- ack.Message{ID: "d", Key: "delivery"}
		synctest.Wait()
		s.mark("letter")
		for range 2 {
			time.Sleep(time.Second)
			assert.Len(s, s.takeRuns(), 1)
		}
	})
}

// A downSource has lost its broker.
type downSource struct{ decodingSource }

func (downSource) Receive(context.Context) (ack.Delivery, error) { return nil, errors.New("no route") }

func TestReplayNeedsNoBrokerAndNoLedgerInTheWrapper(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.giveUp("k")
		s.mark("k")
		s.startOn(onlyInTx{s.db}, downSource{}, succeeds)
		time.Sleep(deadletter.MarkPoll)
		assert.Len(s, s.takeRuns(), 1)
		s.assertNoProblem()
	})
}

type funcDecoder struct {
	handFedSource
	decode func() (ack.Message, error)
}

func (d funcDecoder) DecodeLetter(ack.Envelope) (ack.Message, error) { return d.decode() }

func TestOperatorLearnsThatASourceCannotDecode(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.giveUp("k")
		for want, source := range map[string]ack.Source{
			"decode it: no magic number": funcDecoder{decode: func() (ack.Message, error) { return ack.Message{}, ack.Safe(errors.New("no magic number")) }},
			"failed to decode it":        funcDecoder{decode: func() (ack.Message, error) { panic("private") }},
			"another payload":            funcDecoder{decode: func() (ack.Message, error) { return ack.Message{}, nil }},
		} {
			stop := s.start(source, succeeds)
			s.mark("k")
			reason := s.item("k").Error
			assert.Contains(s, reason, want)
			assert.Contains(s, reason, "no such column")
			assert.NotContains(s, reason, "private")
			assert.Equal(s, 1, strings.Count(reason, "the replay was refused"))
			stop()
		}
		assert.Empty(s, s.takeRuns())
	})
}

func TestReplayIsRefusedWithItsReason(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		messages := s.giveUp("overtaken", "handled", "marked")
		s.deliver(succeeds, ack.Message{ID: "1", Key: "pruned", PublishedAt: time.Now()})
		time.Sleep(2 * time.Hour)
		s.prune(retention.Policy{Answers: time.Hour})
		s.deliver(succeeds, ack.Message{ID: "0", Key: "old", PublishedAt: messages[0].PublishedAt})
		s.assertRefused(ops.Replay, "old", "retention_gap")

		again := messages[1]
		again.PublishedAt = time.Now()
		other := ack.Message{ID: "2", Key: "overtaken", PublishedAt: time.Now()}
		s.deliver(succeeds, again, other, ack.Message{ID: "3", Key: "bad\x00"})
		s.assertRefused(ops.Replay, "handled", "handled")
		s.assertRefused(ops.Replay, "overtaken", "conflict")
		s.assertRefused(ops.Replay, "bad\x00", "malformed")
		assert.Contains(s, s.item("overtaken").Note, "can't be replayed, because its key belongs to another message")

		s.giveUp("marked")
		s.assertRefused(ops.Withdraw, "marked", "not_marked")
		s.mark("marked")
		s.assertRefused(ops.Replay, "marked", "marked")

		_, err := s.db.AdmitDelivery(s.Context(), ack.AdmitDelivery{Key: "orders:at the broker", Delivery: "d", Malformed: "no", Refusal: ack.Exhausted})
		require.NoError(s, err)
		s.assertRefused(ops.Replay, "at the broker", "no_letter")
		assert.ErrorAs(s, s.do(ops.Replay, "unknown"), new(*ops.UnknownSubjectError))
	})
}

// change writes to a table as an older release or a crash would have left it.
func (s *replayShop) change(name string, kind driver.Kind, edit func(row map[string]*any)) {
	for _, table := range engine.Tables() {
		if table.Name != name {
			continue
		}
		write := driver.Write{Change: &driver.Change{Kind: kind, Table: table}}
		write.Width = len(write.Given())
		for row, err := range engine.Rows(s.Context(), s.db.Store, table) {
			require.NoError(s, err)
			columns := map[string]*any{}
			for n, c := range table.Columns {
				columns[c.Name] = &row[n]
			}
			edit(columns)
			copy(write.Add(), row)
		}
		require.NoError(s, engine.DriverOf(s.db.Store).Transact(s.Context(), func(ctx context.Context, tx driver.Tx) error { return tx.Write(ctx, write) }))
	}
}

func TestIncompleteOrDamagedLetterIsNotReplayed(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.giveUp("k")
		s.mark("k")
		s.change("dead_letter_parts", driver.Put, func(row map[string]*any) { *row["bytes"] = []byte("other") })
		s.start(idleSource(), succeeds)
		assert.Contains(s, s.item("k").Error, "its stored content is damaged")
		s.change("dead_letters", driver.Put, func(row map[string]*any) { *row["stored_size"] = int64(1) })
		s.assertRefused(ops.Replay, "k", "incomplete")
		assert.Empty(s, s.takeRuns())
	})
}

func TestObstacleThatComesAfterTheMarkIsShown(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.giveUp("overtaken", "old")
		s.mark("overtaken", "old")
		answer := func(id string) {
			_, err := once.Do(s.Context(), s.db, once.Message{Handler: "orders", ID: id, PublishedAt: time.Now()}, func(context.Context, *memory.Tx) (int, error) { return 1, nil })
			require.NoError(s, err)
		}
		answer("pruned")
		s.change("dead_letters", driver.Put, func(row map[string]*any) { *row["pruning"] = string(deadletter.Exposed) })
		time.Sleep(2 * time.Hour)
		s.prune(retention.Policy{Answers: time.Hour})
		answer("overtaken")
		marked := s.list(ops.Filter{State: "replaying"})
		require.Len(s, marked, 2)
		assert.Contains(s, marked[0].Note, "That will refuse it, because")
		assert.Contains(s, marked[0].Actions, ops.Withdraw)
		s.start(idleSource(), succeeds)
		assert.Empty(s, s.takeRuns())
		assert.Contains(s, s.item("overtaken").Error, "the replay was refused, because its key belongs to another message")
		assert.Contains(s, s.item("old").Error, "the replay was refused, because it is older than the answers")
		assert.Empty(s, s.list(ops.Filter{State: "replaying"}))
	})
}

func TestReplayOfAPositionThatAnotherMessageHasTaken(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		at := func(payload string) ack.Message {
			return ack.Message{ID: "s/1", Key: "s/1", IDIsPosition: true, Payload: []byte(payload), PublishedAt: time.Now()}
		}
		s.deliver(hasBug, at("of the old stream"))
		s.deliver(succeeds, at("of the new stream"))
		s.start(idleSource(), succeeds)
		s.mark("s/1")
		assert.Regexp(s, `^s/1@\d+$`, s.takeRuns()[2].Key)
		s.assertNoProblem()
		time.Sleep(2 * time.Hour)
		s.prune(retention.Policy{Answers: time.Hour})
		assert.Zero(s, s.rows())
	})
}

func TestProvisionalLetterIsReplayedOnceItsMessageStaysAway(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.options.AttemptLimit = 0
		s.giveUp("k")
		s.assertRefused(ops.Replay, "k", "still_delivered")
		time.Sleep(2 * time.Hour)
		stop := s.start(idleSource(), hasBug)
		s.mark("k")
		stop()
		assert.Equal(s, "1 delivery was refused; 1 dead letter is kept", s.status())
		s.start(idleSource(), succeeds)
		s.mark("k")
		s.assertNoProblem()
	})
}

func TestMarkedLetterOutlastsItsRetentionUntilTheMarkIsWithdrawn(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.options.KeepRefusals = time.Hour
		messages := s.giveUp("k")
		s.mark("k")
		letter := deadletter.Letter{Content: deadletter.Content{Key: "k", Body: messages[0].Payload}, KeepFor: time.Hour}
		letter.Origin = deadletter.Origin{Key: "orders:k", MessageID: "k", Delivery: "d-k"}
		_, err := port.Of(s.db).Letters().KeepLetter(s.Context(), letter) // a late delivery has failed too
		require.NoError(s, err)
		time.Sleep(2 * time.Hour)
		s.prune(retention.Policy{})
		assert.Equal(s, 3, s.rows())
		assert.Contains(s, s.status(), "1 is marked for replay; the oldest replay request has waited for 120 minutes; nobody takes 1 mark, because no listed process handles orders")

		require.NoError(s, s.do(ops.Withdraw, "k"))
		s.start(idleSource(), succeeds)
		assert.Empty(s, s.takeRuns())
		s.prune(retention.Policy{})
		assert.Zero(s, s.rows())
	})
}

func TestMarksAreExportedVerifiedAndErased(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.giveUp("erased", "moved")
		s.mark("erased", "moved")
		require.NoError(s, s.do(ops.Erase, "erased"))
		var export bytes.Buffer
		require.NoError(s, storeadmin.Export(s.Context(), s.db.Store, &export))
		s.db = memory.New()
		require.NoError(s, storeadmin.Import(s.Context(), s.db.Store, &export))
		assert.Equal(s, 3, s.rows())
		problems, err := storeadmin.Verify(s.Context(), s.db.Store, nil)
		require.NoError(s, err)
		assert.Empty(s, problems)
		s.start(idleSource(), succeeds)()
		assert.Len(s, s.takeRuns(), 1)

		s.giveUp("damaged")
		s.mark("damaged")
		s.change("store", driver.Put, func(row map[string]*any) {
			if strings.HasPrefix((*row["name"]).(string), "replays/") {
				*row["value"] = "{}"
			}
		})
		problems, err = storeadmin.Verify(s.Context(), s.db.Store, nil)
		require.NoError(s, err)
		require.Len(s, problems, 1)
		assert.Equal(s, "replay_mark", problems[0].Rule)
	})
}

func TestMarkWithoutItsLetterIsDeleted(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.giveUp("k")
		s.mark("k")
		for _, table := range []string{"dead_letters", "dead_letter_parts", "refused_deliveries"} {
			s.change(table, driver.Delete, func(map[string]*any) {})
		}
		s.assertNoProblem()
		s.start(idleSource(), succeeds)
		assert.Zero(s, s.rows())
	})
}

func TestMessageThatCameAgainIsNoProblemAnyMore(t *testing.T) {
	for name, policy := range map[string]retention.Policy{"its answer is pruned": {Answers: time.Hour}, "answers are kept": {}} {
		t.Run(name, func(t *testing.T) {
			inReplayShop(t, func(s *replayShop) {
				again := s.giveUp("k")[0]
				again.ID = "another delivery"
				s.deliver(succeeds, again)
				s.assertNoProblem()
				letters, err := ops.ReadDeadLetters(s.Context(), s.db, subjectOfLetter("k"))
				require.NoError(s, err)
				assert.NotZero(s, letters[0].HandledAt)
				found, err := ops.Find(s.Context(), s.db, "k")
				require.NoError(s, err)
				assert.ElementsMatch(s, []string{"answered", "handled"}, []string{found[0].State, found[1].State})

				time.Sleep(2 * time.Hour)
				s.prune(policy)
				s.assertNoProblem()
				assert.Equal(s, policy.Answers == 0, s.rows() > 0)
				time.Sleep(24 * time.Hour)
				s.prune(policy)
				assert.Zero(s, s.rows())
			})
		})
	}
}

func TestLetterOfAGateCanBeHandledLater(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		contract := payments()
		contract.OperationScope = "orders"
		charge := func(context.Context, *ack.Attempt) (ack.Evidence, error) { return ack.Evidence{ID: "charge"}, nil }
		m := message("k", "body")
		m.SchemaVersion = 2
		contract.SchemaVersions = []uint32{1}
		run(s.T, s.db, contract, newBroker(m), charge)
		assert.Contains(s, s.item("k").Actions, ops.Replay)

		time.Sleep(time.Second)
		contract.SchemaVersions = nil
		run(s.T, s.db, contract, newBroker(m), charge)
		s.assertNoProblem()

		other := message("k", "another body")
		other.ID = "another delivery"
		run(s.T, s.db, contract, newBroker(other), charge)
		s.assertRefused(ops.Replay, "k", "conflict")
		assert.Equal(s, "1 delivery was refused; 1 dead letter is kept", s.status())
	})
}

func TestSourceThatCannotDecodeLeavesTheMarksToOthers(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.giveUp("k")
		s.start(make(handFedSource), succeeds)
		s.mark("k")
		time.Sleep(2 * deadletter.MarkPoll)
		assert.Contains(s, s.status(), "nobody takes 1 mark, because no source of orders can decode dead letters")
		s.start(idleSource(), succeeds)
		assert.Len(s, s.takeRuns(), 1)
		s.assertNoProblem()
	})
}

func TestErasureWaitsForARunningReplay(t *testing.T) {
	for name, attemptLimit := range map[string]int{"dead letter": 1, "provisional letter": 0} {
		t.Run(name, func(t *testing.T) {
			inReplayShop(t, func(s *replayShop) {
				erase := func() ops.ErasureOutcome {
					plan, err := ops.PlanErasure(s.Context(), s.db, ops.ErasureQuery{ID: "customer-7", Scan: true})
					require.NoError(s, err)
					outcome, err := ops.EraseAll(s.Context(), s.db, ops.Decision{Action: ops.Erase, Operator: "ann", Reason: "asked"}, plan, nil)
					require.NoError(s, err)
					return outcome
				}
				s.options.AttemptLimit = attemptLimit
				s.giveUp("customer-7")
				time.Sleep(2 * deadletter.LongestSilence)
				s.mark("customer-7")
				s.startOn(&switchedStore{Store: s.db, delay: time.Minute}, idleSource(), succeeds)

				s.assertRefused(ops.Erase, "customer-7", "running")
				outcome := erase()
				assert.False(s, outcome.IsComplete)
				assert.True(s, slices.ContainsFunc(outcome.Remains.Records, func(r ops.ErasureRecord) bool { return strings.Contains(r.Obstacle, "is replaying") }))
				assert.Equal(s, "replaying", s.item("customer-7").State)

				time.Sleep(2 * time.Minute)
				assert.True(s, erase().IsComplete)
				answer, err := s.db.ReadAnswer(s.Context(), "orders", "customer-7")
				require.NoError(s, err)
				assert.Empty(s, answer.Answer)
			})
		})
	}
}

func TestFailedReplayOfAMessageThatCameTwiceShowsItsError(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		again := s.giveUp("k")[0]
		again.ID = "later delivery"
		s.deliver(hasBug, again)
		s.start(idleSource(), func(context.Context) error { return ack.Safe(errors.New("another bug")) })
		s.mark("k")
		assert.Contains(s, s.item("k").Error, "another bug")
	})
}

func TestReplayThatItsHandlerRefusesIsLoggedAndTold(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.giveUp("k")
		var log bytes.Buffer
		s.options.Logger = slog.New(slog.NewTextHandler(&log, nil))
		s.mark("k")
		s.start(idleSource(), func(context.Context) error { return once.Refuse(ack.Safe(errors.New("no stock"))) })()
		assert.Contains(s, log.String(), "no stock")
		story, err := ops.Show(s.Context(), s.db, subjectOfLetter("k"), ops.ShowOptions{})
		require.NoError(s, err)
		require.Len(s, story.Items, 2)
		assert.Contains(s, story.Items[1].Error, "no stock")
		s.assertNoProblem()
	})
}
