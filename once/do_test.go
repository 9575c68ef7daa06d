package once_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var message = once.Message{Handler: "handler", ID: "message"}

// forgetful is a database whose replies get lost.
type forgetful struct {
	*memory.Store
	lost  []error // what is said instead of the reply to each commit; nil: nothing is lost
	calls int
}

var errLost = fmt.Errorf("the reply was lost: %w", countersign.ErrUnknownOutcome)

func (f *forgetful) InTx(ctx context.Context, body func(ctx context.Context, tx *memory.Tx) error) error {
	f.calls++
	err := f.Store.InTx(ctx, body)
	if len(f.lost) == 0 {
		return err
	}
	said := f.lost[0]
	f.lost = f.lost[1:]
	if said == nil {
		return err
	}
	return said
}

func handle(answer string) func(context.Context, *memory.Tx) (string, error) {
	return func(context.Context, *memory.Tx) (string, error) { return answer, nil }
}

// Do asks again while it does not know what became of a transaction.
func TestLostReplyIsAskedFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := &forgetful{Store: memory.New(), lost: []error{errLost}}
		answer, err := once.Do(t.Context(), db, message, handle("first"))
		require.NoError(t, err)
		assert.Equal(t, "first", answer)
		assert.Equal(t, 2, db.calls)
	})
}

// Once an outcome is unknown, a failure of a later try does not say that nothing was
// written.
func TestUnknownOutcomeStaysUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		busy := fmt.Errorf("busy: %w", countersign.ErrRetryable)
		db := &forgetful{Store: memory.New(), lost: []error{errLost, busy, busy, busy, busy, busy, busy, busy, busy}}
		started := time.Now()
		_, err := once.Do(t.Context(), db, message, handle("first"))
		require.ErrorIs(t, err, countersign.ErrUnknownOutcome)
		require.NotErrorIs(t, err, countersign.ErrRetryable)
		assert.False(t, once.AckSafe(err))
		assert.False(t, once.IsDeadLetter(err))
		assert.Less(t, time.Since(started), 10*time.Second)

		db.lost = nil
		answer, err := once.Do(t.Context(), db, message, handle("second"))
		require.NoError(t, err)
		assert.Equal(t, "first", answer, "the next delivery finds out")

		// It gives up when its caller does.
		ctx, cancel := context.WithCancel(t.Context())
		db.lost = []error{errLost}
		time.AfterFunc(time.Millisecond, cancel)
		_, err = once.Do(ctx, db, once.Message{Handler: "handler", ID: "other"}, handle("first"))
		require.ErrorIs(t, err, countersign.ErrUnknownOutcome)
	})
}

// wronglySetUp is a database that refuses its own options, not the message.
type wronglySetUp struct{}

func (wronglySetUp) InTx(context.Context, func(context.Context, *memory.Tx) error) error {
	return &countersign.MalformedError{Field: "database handle", Reason: "is nil"}
}

// Each error of Do has one kind, says the same to a broker whatever the handler's error
// says, and keeps the rest of that error.
func TestErrors(t *testing.T) {
	db := memory.New()
	do := func(id string, err error) error {
		_, err = once.Do(t.Context(), db, once.Message{Handler: "handler", ID: id}, func(context.Context, *memory.Tx) (int, error) { return 1, err })
		return err
	}
	require.NoError(t, do("known", nil))
	_, conflict := once.Do(t.Context(), db, once.Message{Handler: "handler", ID: "known", Body: []byte("other")}, handle("x"))
	refused := do("refused", fmt.Errorf("wrapped: %w", once.Refuse(errors.New("no \xff"+strings.Repeat("é", 5000)))))
	_, unreadable := once.Do(t.Context(), db, once.Message{Handler: "handler", ID: "known"}, handle("x"))
	_, unstorable := once.Do(t.Context(), db, once.Message{Handler: "handler", ID: "answer"}, func(context.Context, *memory.Tx) (any, error) { return func() {}, nil })
	_, nameless := once.Do(t.Context(), db, once.Message{ID: "1"}, handle("x"))
	_, setup := once.Do(t.Context(), wronglySetUp{}, once.Message{Handler: "handler", ID: "1"}, handle("x"))
	mine := errors.New("mine")
	for name, want := range map[string]struct {
		err            error
		kind           error
		ackSafe, never bool
	}{
		"handled":                    {nil, nil, true, false},
		"refused":                    {refused, countersign.ErrRefused, true, false},
		"unreadable":                 {unreadable, countersign.ErrRefused, true, false},
		"another body":               {conflict, countersign.ErrRefused, false, true},
		"malformed":                  {do("", nil), countersign.ErrRefused, false, true},
		"no handler":                 {nameless, countersign.ErrRefused, false, false},
		"wrong setup":                {setup, countersign.ErrRefused, false, false},
		"handler's own error":        {do("1", mine), countersign.ErrRetryable, false, false},
		"a malformed answer":         {unstorable, countersign.ErrRetryable, false, false},
		"refused by another Do":      {do("2", refused), countersign.ErrRetryable, false, false},
		"conflict of another Do":     {do("3", conflict), countersign.ErrRetryable, false, false},
		"unknown in another store":   {do("4", errLost), countersign.ErrRetryable, false, false},
		"malformed in another store": {do("5", &countersign.MalformedError{}), countersign.ErrRetryable, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			assert.Equal(t, want.kind, countersign.KindOf(want.err))
			for _, kind := range []error{countersign.ErrRefused, countersign.ErrConflict, countersign.ErrRetryable, countersign.ErrUnknownOutcome} {
				assert.Equal(t, kind == want.kind, errors.Is(want.err, kind), kind) //nolint:errorlint // the kind itself
			}
			assert.Equal(t, want.ackSafe, once.AckSafe(want.err))
			assert.Equal(t, want.never, once.IsDeadLetter(want.err))
		})
	}
	require.ErrorIs(t, do("1", mine), mine)
	var malformed *countersign.MalformedError
	require.ErrorAs(t, do("5", &countersign.MalformedError{Field: "mine"}), &malformed)
	assert.Equal(t, "mine", malformed.Field)
	reason := refused.(*once.RefusedError).Reason //nolint:errorlint // as it is
	assert.LessOrEqual(t, len(reason), 4096)
	assert.True(t, strings.HasPrefix(reason, "wrapped: no \uFFFDé"), reason[:30])
	assert.True(t, strings.HasSuffix(reason, "é"))
	assert.NoError(t, once.Refuse(nil))
}

// Nothing that is missing panics.
func TestNil(t *testing.T) {
	var closed *memory.Store
	_, err := once.Do(t.Context(), closed, message, handle("x"))
	require.ErrorIs(t, err, countersign.ErrClosed)
	_, noContext := once.Do(nil, memory.New(), message, handle("x")) //nolint:staticcheck // that is the test
	_, noDatabase := once.Do[string, *memory.Tx](t.Context(), nil, message, handle("x"))
	_, noHandler := once.Do[string, *memory.Tx](t.Context(), memory.New(), message, nil)
	for _, err := range []error{noContext, noDatabase, noHandler} {
		var usage *once.UsageError
		require.ErrorAs(t, err, &usage)
		assert.False(t, once.IsDeadLetter(err))
	}
	// An error whose text can't be read is an error like any other.
	for id, broken := range map[string]error{"broken": (*brokenError)(nil), "refused": once.Refuse((*brokenError)(nil))} {
		_, err := once.Do(t.Context(), memory.New(), once.Message{Handler: "handler", ID: id}, func(context.Context, *memory.Tx) (int, error) { return 0, broken })
		require.Error(t, err)
		assert.NotEmpty(t, err.Error())
		assert.NotEmpty(t, once.Refuse(broken).Error())
	}
}

type brokenError struct{ text string }

func (e *brokenError) Error() string { return e.text }

// What the first delivery gets is what the others get: the answer as it is stored.
func TestFirstAnswerIsTheStoredOne(t *testing.T) {
	type answer struct {
		Kept time.Time
		lost string
	}
	now := time.Now() // with a monotonic reading, which is not stored
	db := memory.New()
	var got [2]answer
	for i := range got {
		var err error
		got[i], err = once.Do(t.Context(), db, message, func(context.Context, *memory.Tx) (answer, error) { return answer{now, "lost"}, nil })
		require.NoError(t, err)
	}
	assert.Equal(t, got[0], got[1])
	assert.Empty(t, got[0].lost)
	assert.True(t, got[0].Kept.Equal(now))
}

// A panic of the handler is the caller's, and writes nothing.
func TestPanicWritesNothing(t *testing.T) {
	db := memory.New()
	assert.PanicsWithValue(t, "handler", func() {
		_, _ = once.Do(t.Context(), db, message, func(context.Context, *memory.Tx) (string, error) { panic("handler") })
	})
	answer, err := once.Do(t.Context(), db, message, handle("second"))
	require.NoError(t, err)
	assert.Equal(t, "second", answer)
}

func TestEachDeliveryGetsTheSameWideInteger(t *testing.T) {
	const wide = 1<<53 + 1
	type answer struct {
		Typed      int64
		Any, Count any
	}
	db := memory.New()
	handle := func(context.Context, *memory.Tx) (answer, error) { return answer{wide, int64(wide), 3}, nil }
	for range 2 {
		got, err := once.Do(t.Context(), db, message, handle)
		require.NoError(t, err)
		assert.Equal(t, answer{wide, json.Number("9007199254740993"), 3.0}, got)
	}
	exact, err := once.Do(t.Context(), db, message, func(context.Context, *memory.Tx) (map[string]int64, error) { return nil, nil })
	require.NoError(t, err)
	assert.Equal(t, map[string]int64{"Typed": wide, "Any": wide, "Count": 3}, exact, "what is stored is not rounded")
}
