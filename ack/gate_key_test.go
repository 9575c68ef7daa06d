package ack_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
)

// payment returns the first delivery of a message with its sender's id, from a source without the option Key.
func payment() ack.Message {
	return ack.Message{
		ID: "delivery-1", Key: "event-1", Kind: "paid", Payload: []byte("order 4"), ReceiveCount: 1, PublishedAt: time.Now(),
		Headers: ack.Headers{{Name: "Countersign-Id", Value: []byte("event-1")}},
	}
}

// withOwnKey returns a message as a source with the option Key delivers it.
func withOwnKey(m ack.Message, changes ...func(*ack.Message)) ack.Message {
	for _, change := range changes {
		change(&m)
	}
	m.Key, m.KeyIsCustom, m.IDIsPosition = "order 4/"+m.Kind, true, false
	return m
}

func otherID(m *ack.Message)      { m.ID = "delivery-2" }
func secondTime(m *ack.Message)   { m.ReceiveCount = 2 }
func returning(m *ack.Message)    { m.WasDeadLetter = true }
func cancelled(m *ack.Message)    { m.Kind = "cancelled" }
func otherPayload(m *ack.Message) { m.Payload = []byte("order 5") }

func atPosition(m *ack.Message) { m.Key, m.IDIsPosition, m.Headers = m.ID, true, nil }

func TestNewKeyRepeatsNoHandledMessage(t *testing.T) {
	type changes = []func(*ack.Message)
	inProperty := func(m *ack.Message) { m.DefaultKey, m.Headers = "event-1", nil }
	for name, c := range map[string]struct {
		before, after changes
		wantRuns      int
	}{
		"a redelivery":             {after: changes{secondTime}},
		"after a restart":          {},
		"a position":               {before: changes{atPosition}},
		"the id is in no header":   {after: changes{inProperty}},
		"a dead letter":            {after: changes{otherID, returning}},
		"another kind":             {after: changes{otherID, cancelled, secondTime}, wantRuns: 1},
		"another kind with one id": {after: changes{cancelled}, wantRuns: 1},
		"another kind's letter":    {after: changes{otherID, cancelled, returning}, wantRuns: 1},
		"another payload":          {after: changes{otherPayload}, wantRuns: 1},
		"a new message at the position": {
			before: changes{atPosition}, wantRuns: 1,
			after: changes{func(m *ack.Message) { m.PublishedAt = m.PublishedAt.Add(time.Hour) }},
		},
		"a Key that keeps the id of one kind": {
			before: changes{func(m *ack.Message) { m.KeyIsCustom = true }}, after: changes{cancelled, secondTime}, wantRuns: 1,
		},
	} {
		t.Run(name, func(t *testing.T) {
			forBothConsumers(t, func(s *replayShop, deliver func(...ack.Message) int) {
				m := payment()
				for _, change := range c.before {
					change(&m)
				}
				assert.Equal(s, 1, deliver(m))
				assert.Equal(s, c.wantRuns, deliver(withOwnKey(m, c.after...)))
				assert.Zero(s, deliver(withOwnKey(m, c.after...)))
				s.assertNoProblem()
			})
		})
	}
}

func TestNewKeyFindsTheSecondKeyOfAPosition(t *testing.T) {
	forBothConsumers(t, func(s *replayShop, deliver func(...ack.Message) int) {
		first := payment()
		atPosition(&first)
		second := first
		second.PublishedAt = first.PublishedAt.Add(time.Hour)
		assert.Equal(s, 2, deliver(first, second))
		assert.Zero(s, deliver(withOwnKey(second)))
	})
}

func TestNewKeyRepeatsNoCallInDoubt(t *testing.T) {
	for name, c := range map[string]struct {
		change   []func(*ack.Message)
		isFound  bool // before the message comes again
		isOthers bool
	}{
		"a redelivery with a new id": {change: []func(*ack.Message){otherID, secondTime}},
		"the sender's duplicate":     {change: []func(*ack.Message){otherID}},
		"a letter with a new kind":   {change: []func(*ack.Message){otherID, returning, cancelled}},
		"a letter after its look-up": {change: []func(*ack.Message){otherID, returning}, isFound: true},
		"another kind":               {change: []func(*ack.Message){otherID, cancelled}, isOthers: true},
	} {
		t.Run(name, func(t *testing.T) {
			inReplayShop(t, func(s *replayShop) {
				contract := gateOfOrders()
				contract.Lookup = func(context.Context, ack.Record) (ack.Finding, error) { return ack.Finding{}, nil }
				s.deliverToGate(contract, errors.New("timeout"), payment())
				if c.isFound {
					found := ack.Resolution{Record: s.record("event-1"), Operator: "ann", Evidence: "charge"}
					_, err := ack.Resolve(s.Context(), s.db, found)
					assert.NoError(s, err)
				}
				m := withOwnKey(payment(), c.change...)
				s.deliverToGate(contract, nil, m)
				assert.Equal(s, c.isOthers, s.record(m.Key).Attempts == 1)
				assert.Equal(s, c.isOthers, s.record("event-1").Deliveries == 1)
			})
		})
	}
}

func TestNewKeyTellsApartTwoDeliveriesOfOneKind(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		twin := withOwnKey(payment(), otherID, secondTime)
		s.deliverToGate(gateOfOrders(), nil, payment(), twin)
		assert.Equal(s, ack.Acknowledged, s.record(twin.Key).State)
	})
}

func TestNewKeyEndsTheFailuresUnderTheFormerOne(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.options.AttemptLimit = 0
		s.deliver(hasBug, payment())
		assert.Positive(s, rowsOfFailures(s.T, s.db))
		s.deliver(succeeds, withOwnKey(payment(), secondTime))
		assert.Zero(s, rowsOfFailures(s.T, s.db))
	})
}

// A sourceWithKey decodes letters as a source with the option Key does.
type sourceWithKey struct{ decodingSource }

func (s sourceWithKey) DecodeLetter(e ack.Envelope) (ack.Message, error) {
	m, err := s.decodingSource.DecodeLetter(e)
	m.KeyIsCustom = true
	if e.NeedsKey {
		m.Key = withOwnKey(payment()).Key
	}
	return m, err
}

func TestNewKeyFindsTheAnswerOfAReplay(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		m := payment()
		s.deliver(hasBug, m)
		s.start(sourceWithKey{decodingSource{make(handFedSource)}}, succeeds)
		s.mark(m.Key)
		assert.Len(s, s.takeRuns(), 2)
		s.deliver(succeeds, withOwnKey(m))
		assert.Empty(s, s.takeRuns())
	})
}

func TestReplayFindsTheAnswerUnderANewKey(t *testing.T) {
	for _, attemptLimit := range []int{0, 1} { // the letter is provisional, or final
		inReplayShop(t, func(s *replayShop) {
			s.options.AttemptLimit = attemptLimit
			m := payment()
			s.deliver(hasBug, m)
			s.deliver(succeeds, withOwnKey(m)) // a first delivery again, as after a restart on Kafka
			s.takeRuns()
			s.start(sourceWithKey{decodingSource{make(handFedSource)}}, succeeds)
			time.Sleep(2 * time.Hour) // a provisional letter can't be marked earlier
			s.mark(m.Key)
			assert.Empty(s, s.takeRuns())
			s.assertNoProblem()
		})
	}
}

func TestNewKeyEndsTheCopyOfAMessageThatHasWaited(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		contract := gateOfOrders()
		contract.Retry.AttemptLimit = 100
		failing, waiting := datedOrder("failing"), payment()
		failing.OrderKey, waiting.OrderKey = "ann", "ann"
		s.deliverToGate(contract, errBankClosed, failing, waiting)
		before := rowsOfFailures(s.T, s.db)
		s.deliverToGate(contract, nil, withOwnKey(waiting, secondTime))
		assert.Less(s, rowsOfFailures(s.T, s.db), before)
	})
}

func TestNewKeyFindsARecordThatHasServedADuplicate(t *testing.T) {
	forBothConsumers(t, func(s *replayShop, deliver func(...ack.Message) int) {
		m, duplicate := payment(), payment()
		otherID(&duplicate)
		assert.Equal(s, 1, deliver(m, duplicate))
		assert.Zero(s, deliver(withOwnKey(m), withOwnKey(duplicate)))
	})
}

// A wrappedTx hides the shortcuts of its backend.
type wrappedTx struct{ *memory.Tx }

type storeOfWrappedTx struct{ db *memory.Store }

func (w storeOfWrappedTx) InTx(ctx context.Context, body func(context.Context, wrappedTx) error) error {
	return w.db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error { return body(ctx, wrappedTx{tx}) })
}

func TestWrappedTransactionFindsTheFormerKey(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		source := make(handFedSource, 2)
		source <- payment()
		source <- withOwnKey(payment())
		ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
		defer cancel()
		runs := 0
		err := ack.Once(ctx, source, storeOfWrappedTx{s.db}, "orders", func(context.Context, wrappedTx, ack.Message) (int, error) {
			runs++
			return 0, nil
		}, ack.Options{Concurrency: 1})
		assert.ErrorIs(s, err, context.DeadlineExceeded)
		assert.Empty(s, source)
		assert.Equal(s, 1, runs)
	})
}
