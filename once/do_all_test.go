package once_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type batch = iter.Seq2[context.Context, int]

var errNoTariff = errors.New("no tariff")

func readings(n int) []once.Message {
	all := make([]once.Message, n)
	for i := range all {
		all[i] = once.Message{Handler: "bill", ID: fmt.Sprint(i), PublishedNow: true}
	}
	return all
}

// books is a database that lists what its committed transactions have booked.
type books struct {
	*memory.Store
	pending, booked []int
	transactions    int
	failure         func(transaction int) error // can be nil; an error keeps that transaction from beginning
}

func (b *books) InTx(ctx context.Context, body func(context.Context, *memory.Tx) error) error {
	b.transactions++
	if b.failure != nil {
		if err := b.failure(b.transactions); err != nil {
			return err
		}
	}
	b.pending = nil
	err := b.Store.InTx(ctx, body)
	if err == nil {
		b.booked = append(b.booked, b.pending...)
	}
	return err
}

// A mishap is what a handler does with a bad message.
type mishap struct {
	err        error // nil skips the message
	isAfterAll bool  // err is returned after the loop
}

func (b *books) bookAll(ctx context.Context, messages []once.Message, mishaps map[int]mishap) []error {
	return once.DoAll(ctx, b, messages, func(_ context.Context, _ *memory.Tx, batch batch) (err error) {
		var all []int
		for _, i := range batch {
			m, isBad := mishaps[i]
			if isBad && !m.isAfterAll {
				return m.err
			}
			if isBad {
				err = m.err
			}
			all = append(all, i)
		}
		b.pending = all
		return err
	})
}

// bookEach is what bookAll must be equal to.
func (b *books) bookEach(ctx context.Context, messages []once.Message, mishaps map[int]mishap) (errs []error) {
	isHeld := map[string]bool{}
	for i, m := range messages {
		if isHeld[m.OrderKey] {
			errs = append(errs, countersign.ErrRetryable)
			continue
		}
		_, err := once.Do(ctx, b, m, func(context.Context, *memory.Tx) (struct{}, error) {
			if _, isBad := mishaps[i]; !isBad {
				b.pending = []int{i}
			}
			return struct{}{}, mishaps[i].err
		})
		isHeld[m.OrderKey] = m.OrderKey != "" && !once.AckSafe(err) && !once.IsDeadLetter(err)
		errs = append(errs, err)
	}
	return errs
}

func TestDoAllIsDoInALoop(t *testing.T) {
	unknown := fmt.Errorf("another database: %w", countersign.ErrUnknownOutcome)
	choices := []mishap{
		{}, {err: errNoTariff}, {err: errNoTariff, isAfterAll: true}, {err: unknown, isAfterAll: true},
		{err: once.Refuse(errNoTariff)}, {err: once.Refuse(errNoTariff), isAfterAll: true},
		{err: &countersign.MalformedError{Field: "reading"}},
	}
	for seed := range uint64(60) {
		random := rand.New(rand.NewPCG(seed, 0))
		all, each := &books{Store: memory.New()}, &books{Store: memory.New()}
		for range 2 { // the second call also meets stored answers and refusals
			messages, mishaps := make([]once.Message, random.IntN(40)), map[int]mishap{}
			for i := range messages {
				messages[i] = once.Message{
					Handler: []string{"bill", "audit"}[random.IntN(2)], ID: strings.Repeat("x", random.IntN(25)),
					Body: []byte{byte(random.IntN(8) / 7)}, OrderKey: strings.Repeat("k", random.IntN(4)),
				}
				if random.IntN(8) == 0 {
					mishaps[i] = choices[random.IntN(len(choices))]
				}
			}
			got, want := all.bookAll(t.Context(), messages, mishaps), each.bookEach(t.Context(), messages, mishaps)
			require.Equal(t, each.booked, all.booked, "seed %d", seed)
			require.Len(t, got, len(want))
			for i := range want {
				if want[i] == countersign.ErrRetryable { //nolint:errorlint // the mark of bookEach
					require.ErrorIs(t, got[i], countersign.ErrRetryable, "seed %d, message %d", seed, i)
				} else {
					require.Equal(t, want[i], got[i], "seed %d, message %d", seed, i)
				}
			}
		}
	}
}

func TestBadMessagesCostFewTransactions(t *testing.T) {
	everywhere := map[int]mishap{}
	for i := range 400 {
		everywhere[i] = mishap{err: errNoTariff, isAfterAll: true}
	}
	for name, c := range map[string]struct {
		mishaps map[int]mishap
		limit   int
	}{
		"none":           {nil, 1},
		"in the loop":    {map[int]mishap{250: {err: errNoTariff}}, 8},
		"after the loop": {map[int]mishap{250: {err: errNoTariff, isAfterAll: true}}, 18},
		"everywhere":     {everywhere, 410},
	} {
		db := &books{Store: memory.New()}
		db.bookAll(t.Context(), readings(400), c.mishaps)
		assert.Len(t, db.booked, 400-len(c.mishaps), name)
		assert.LessOrEqual(t, db.transactions, c.limit, name)
	}
}

func TestSlowFailureIsNotRepeatedForEachHalf(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lockTimeout = 5 * time.Second
		began := time.Now()
		errs := once.DoAll(t.Context(), memory.New(), readings(64), func(_ context.Context, _ *memory.Tx, batch batch) (err error) {
			for _, i := range batch {
				if i == 40 {
					err = errNoTariff
					time.Sleep(lockTimeout)
				}
			}
			return err
		})
		assert.Equal(t, 2*lockTimeout, time.Since(began))
		assert.ErrorIs(t, errs[40], errNoTariff)
		assert.NoError(t, errors.Join(slices.Delete(errs, 40, 41)...))
	})
}

func TestBatchesHaveLimits(t *testing.T) {
	sizes := func(messages []once.Message) (all []int) {
		errs := once.DoAll(t.Context(), memory.New(), messages, func(_ context.Context, _ *memory.Tx, batch batch) error {
			all = append(all, 0)
			for range batch {
				all[len(all)-1]++
			}
			return nil
		})
		require.NoError(t, errors.Join(errs...))
		return all
	}
	assert.Empty(t, sizes(nil))
	assert.Equal(t, []int{1000, 1}, sizes(readings(1001)))

	large, body := readings(4), make([]byte, 5<<20)
	large[0].Body, large[1].Body, large[2].Body = body[:2<<20], body[:2<<20], body
	assert.Equal(t, []int{2, 1, 1}, sizes(large))
}

func TestOnlyCompleteLoopsAreCommitted(t *testing.T) {
	skipThird := func(db *books, batch batch) {
		for _, i := range batch {
			if i == 2 {
				return
			}
			db.pending = append(db.pending, i)
		}
	}
	readAll := func(batch batch) { batch(func(context.Context, int) bool { return true }) }
	for name, handle := range map[string]func(*books, batch){
		"first loop is left":  func(db *books, b batch) { skipThird(db, b); readAll(b) },
		"second loop is left": func(db *books, b batch) { readAll(b); skipThird(db, b) },
		"first run has no loop": func(db *books, b batch) {
			if db.transactions > 1 {
				skipThird(db, b)
			}
		},
	} {
		db := &books{Store: memory.New()}
		errs := once.DoAll(t.Context(), db, readings(6), func(_ context.Context, _ *memory.Tx, batch batch) error {
			handle(db, batch)
			return nil
		})
		assert.NoError(t, errors.Join(errs...), name)
		assert.Equal(t, []int{0, 1, 3, 4, 5}, db.booked, name)
	}
}

func TestOutageEndsDoAll(t *testing.T) {
	away := &store.UnavailableError{Reason: "can't connect"}
	conflicts := readings(50)
	for i := range conflicts {
		conflicts[i].Body = []byte("each gets a transaction of its own")
	}
	for name, c := range map[string]struct {
		messages           []once.Message
		from, transactions int
	}{
		"at the start":          {readings(2500), 1, 1},
		"among single messages": {conflicts, 3, 4},
	} {
		db := &books{Store: memory.New()}
		db.bookAll(t.Context(), readings(50), nil)
		db.transactions, db.failure = 0, func(n int) error {
			if n < c.from {
				return nil
			}
			return away
		}
		errs := db.bookAll(t.Context(), c.messages, nil)
		assert.Equal(t, c.transactions, db.transactions, name)
		for _, err := range errs[1:] {
			require.Equal(t, away, err, name)
		}
	}
}

// No error of the call itself may pass for a verdict on its messages.
func TestWrongCallOfDoAllMakesNoDeadLetter(t *testing.T) {
	refusing := &books{Store: memory.New(), failure: func(int) error { return &countersign.MalformedError{Field: "handle"} }}
	for _, errs := range [][]error{
		refusing.bookAll(t.Context(), readings(3), nil),
		once.DoAll[*memory.Tx](t.Context(), memory.New(), readings(3), nil),
		(&books{Store: memory.New()}).bookAll(t.Context(), make([]once.Message, 3), nil),
	} {
		require.Len(t, errs, 3)
		for _, err := range errs {
			assert.ErrorAs(t, err, new(*once.UsageError))
		}
	}
}

func TestDuplicateInABatchNeedsNoAnswer(t *testing.T) {
	db, messages := &books{Store: memory.New()}, readings(3)
	for i := range messages {
		messages[i].PublishedNow, messages[i].PublishedAt = false, time.Now()
		_, err := once.Do(t.Context(), db, messages[i], handle("text"))
		require.NoError(t, err)
	}
	for _, id := range []string{"1", "2"} {
		_, err := db.EraseAnswer(t.Context(), once.EraseAnswer{Handler: "bill", ID: id, Operator: "ann"})
		require.NoError(t, err)
	}
	messages[2].PublishedAt = messages[2].PublishedAt.Add(time.Hour) // so it is handled alone
	assert.Equal(t, make([]error, 3), db.bookAll(t.Context(), messages, nil))
	assert.Empty(t, db.booked)
}

// spans is a telemetry whose traces are the ids of messages.
type spans struct{ ended []string }

type spanKey struct{}

func (*spans) Trace(ctx context.Context) string {
	id, _ := ctx.Value(spanKey{}).(string)
	return id
}

func (s *spans) Begin(ctx context.Context, op countersign.Operation) (context.Context, func(countersign.Result)) {
	return context.WithValue(ctx, spanKey{}, op.ID), func(r countersign.Result) {
		s.ended = append(s.ended, fmt.Sprintf("%s duplicate=%t failed=%t", op.ID, r.Duplicate, r.Err != nil))
	}
}

func TestEachMessageOfABatchHasItsOwnContext(t *testing.T) {
	telemetry := &spans{}
	db := memory.OpenWith(memory.NewMedium(), &memory.Options{Telemetry: telemetry})
	defer db.Close()
	outer := context.WithValue(countersign.WithMeta(t.Context(), "request", "r-1"), spanKey{}, "outer")
	messages := append(readings(4), readings(1)...)
	once.DoAll(outer, db, messages, func(shared context.Context, _ *memory.Tx, batch batch) (err error) {
		for ctx, i := range batch {
			id := messages[i].ID
			assert.Equal(t, countersign.NewSubject(countersign.MessageSubject, "bill", id), countersign.CauseOf(ctx))
			assert.Equal(t, id, telemetry.Trace(ctx))
			assert.Equal(t, "r-1", countersign.Meta(ctx, "request"))
			assert.Zero(t, datasubject.Of(ctx), "each run begins without a data subject")
			assert.ErrorIs(t, db.InTx(ctx, func(context.Context, *memory.Tx) error { return nil }), store.ErrNestedTransaction)
			countersign.SetDataSubject(ctx, "customer-"+id)
			if i == 2 {
				err = once.Refuse(errNoTariff)
			}
		}
		assert.Empty(t, countersign.CauseOf(shared))
		assert.Zero(t, datasubject.Of(shared))
		return err
	})
	assert.Equal(t, []string{
		"0 duplicate=false failed=false", "1 duplicate=false failed=false", "2 duplicate=false failed=true",
		"3 duplicate=false failed=false", "0 duplicate=true failed=false",
	}, telemetry.ended)

	telemetry.ended = nil
	assert.Panics(t, func() {
		once.DoAll(outer, db, readings(6)[4:], func(context.Context, *memory.Tx, batch) error { panic("a bug") })
	})
	assert.Equal(t, []string{"4 duplicate=false failed=true", "5 duplicate=false failed=true"}, telemetry.ended)
}

// auditedTx is a user's type that must see each message.
type auditedTx struct {
	*memory.Tx
	seen *[]string
}

func (a auditedTx) RecordAnswer(ctx context.Context, r once.Record) error {
	*a.seen = append(*a.seen, r.ID)
	return a.Tx.RecordAnswer(ctx, r)
}

type auditedDB struct {
	db   *memory.Store
	seen []string
}

func (a *auditedDB) InTx(ctx context.Context, body func(context.Context, auditedTx) error) error {
	return a.db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error { return body(ctx, auditedTx{tx, &a.seen}) })
}

func TestSubjectWithTheOuterContextFails(t *testing.T) {
	db := &books{Store: memory.New()}
	errs := once.DoAll(t.Context(), db, readings(3), func(ctx context.Context, _ *memory.Tx, batch batch) error {
		for _, i := range batch {
			countersign.SetDataSubject(ctx, "ada")
			db.pending = append(db.pending, i)
		}
		return nil
	})
	for _, err := range errs {
		assert.ErrorContains(t, err, "the one that the loop yields")
		assert.False(t, once.AckSafe(err) || once.IsDeadLetter(err))
	}
	assert.Empty(t, db.booked)
}

func TestWrappedTransactionGetsSingleMessagesAndOneWarning(t *testing.T) {
	var log bytes.Buffer
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))

	db := &auditedDB{db: memory.New()}
	errs := once.DoAll(t.Context(), db, readings(3), func(context.Context, auditedTx, batch) error { return nil })
	assert.Equal(t, make([]error, 3), errs)
	assert.Equal(t, []string{"0", "1", "2"}, db.seen)
	assert.Equal(t, 1, strings.Count(log.String(), "once_test.auditedTx"), log.String())
}
