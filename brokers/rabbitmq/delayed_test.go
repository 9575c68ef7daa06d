package rabbitmq

import (
	"fmt"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/internal/runner"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func failedPrecondition(text string) error {
	return &amqp.Error{Code: amqp.PreconditionFailed, Reason: "PRECONDITION_FAILED - " + text}
}

// The answers of RabbitMQ 4.2 with the plugin, which the broker of the tests lacks.
var (
	errOfDelayed = failedPrecondition("inequivalent arg 'alternate-exchange' for exchange 'late' in vhost '/': " +
		"received the value 'false' of type 'bool' but current is none")
	errOfTransient = failedPrecondition("inequivalent arg 'durable' for exchange 'late' in vhost '/': " +
		"received 'true' but current is 'false'")
	errOfFanout = failedPrecondition("inequivalent arg 'type' for exchange 'late' in vhost '/': " +
		"received ''x-delayed-message'' but current is 'fanout'")
	errOfMissing = failedPrecondition("invalid type 'bool' for arg 'alternate-exchange' in exchange 'late' in vhost '/'")
)

func TestReturnOfADelayedMessage(t *testing.T) {
	returned := &returnedError{exchange: "late"}
	judge := func(answer error) error {
		return newDelayedExchanges(func(string) error { return answer }).judge(t.Context(), returned)
	}
	for _, answer := range []error{errOfDelayed, errOfTransient} {
		assert.NoError(t, judge(answer))
	}
	for _, answer := range []error{errOfFanout, &amqp.Error{Code: amqp.AccessRefused}, fmt.Errorf("dial: %w", amqp.ErrVhost)} {
		assert.True(t, runner.IsNever(judge(answer)), answer)
	}
	withoutPlugin := &amqp.Error{Code: amqp.CommandInvalid, Reason: "COMMAND_INVALID - unknown exchange type 'x-delayed-message'"}
	for _, answer := range []error{errOfMissing, withoutPlugin} {
		assert.Same(t, returned, judge(answer))
	}
	err := judge(amqp.ErrClosed)
	require.ErrorIs(t, err, amqp.ErrClosed)
	assert.False(t, runner.IsNever(err))
}

func TestTypeOfAnExchangeIsAskedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answer := errOfFanout
		exchanges := newDelayedExchanges(func(string) error { return answer })
		judge := func(exchange string) error { return exchanges.judge(t.Context(), &returnedError{exchange: exchange}) }
		require.Error(t, judge("late"))

		answer = errOfDelayed
		time.Sleep(time.Second)
		require.NoError(t, judge("late"))

		answer = errOfMissing
		time.Sleep(59 * time.Second)
		require.Error(t, judge("other"))
		require.NoError(t, judge("late"))
		time.Sleep(time.Second)
		require.Error(t, judge("late"))
	})
}

func TestAsksForDelay(t *testing.T) {
	asks := func(exchange string, delay any) bool {
		return outgoing{exchange: exchange, Publishing: amqp.Publishing{Headers: amqp.Table{delayHeader: delay}}}.asksForDelay()
	}
	for _, delay := range []any{1, uint8(1), int16(1), int32(1), int64(math.MaxUint32), float32(1), 1.5, "1", []byte("+1")} {
		assert.True(t, asks("late", delay), "%#v", delay)
	}
	for _, delay := range []any{nil, 0, -1, 0.5, int8(1), int64(math.MaxUint32 + 1), "0", true, time.Unix(1, 0)} {
		assert.False(t, asks("late", delay), "%#v", delay)
	}
	assert.False(t, asks("", 1))
}

func TestUnreadableDelay(t *testing.T) {
	for delay, isUnreadable := range map[any]bool{nil: true, "5s": true, "": true, "-5": false, 5: false, true: false} {
		m := outgoing{Publishing: amqp.Publishing{Headers: amqp.Table{delayHeader: delay}}}
		assert.Equal(t, isUnreadable, m.hasUnreadableDelay(), "%#v", delay)
	}
	assert.False(t, outgoing{}.hasUnreadableDelay())
}
