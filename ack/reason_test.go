package ack_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// reasonOf returns the text that the broker gets for an error of a fingerprint.
func reasonOf(t *testing.T, redact func(string) string, err error) string {
	c := payments()
	c.Redact = redact
	c.Fingerprints = map[uint32]func(ack.Message) ([]string, error){1: func(ack.Message) ([]string, error) { return nil, err }}
	b := newBroker(message("a", ""))
	b.once = true
	run(t, memory.New(), c, b, func(context.Context, *ack.Attempt) (ack.Evidence, error) {
		t.Error("the handler has got a message without a fingerprint")
		return ack.Evidence{}, nil
	})
	_, reason, found := strings.Cut(b.rejection, "the fingerprint can't be made: ")
	require.True(t, found, b.rejection)
	return reason
}

func panicWithSecret(context.Context) error { panic("card 4242") }

func TestReasonHasOnlySafeText(t *testing.T) {
	secret := errors.New("card 4242")
	limit := &countersign.LimitError{Field: "answer", Unit: "bytes", Limit: 1, Actual: 2}
	ended, cancel := context.WithCancelCause(t.Context())
	cancel(secret)
	var panicked error
	runner.Call(t.Context(), time.Hour, &panicked, panicWithSecret)
	for i, test := range []struct {
		err  error
		want string
	}{
		{secret, "*errors.errorString"},
		{ack.Never(secret), "*errors.errorString"},
		{fmt.Errorf("pay: %w", ack.NotDone(secret)), "*fmt.wrapError"},
		{(*fs.PathError)(nil), "*fs.PathError"},
		{ack.Never(ack.Safe(errors.New("declined"))), "declined"},
		{ack.Safe(ack.NotDone(errors.New("declined"))), "declined"},
		{fmt.Errorf("card 4242: %w", ack.Safe(errors.New("declined"))), "declined"},
		{errors.Join(secret, limit), limit.Error()},
		{fmt.Errorf("card 4242: %w", context.DeadlineExceeded), "context deadline exceeded"},
		{countersign.ContextError(ended), "context canceled"},
		{runner.ErrStuck, runner.ErrStuck.Error()},
		{panicked, "the handler has panicked in ack_test.panicWithSecret"},
		{&once.RefusedError{Reason: "card 4242"}, "*once.RefusedError"},
		{&once.HandlerError{Handler: "pay", ID: "1", Err: secret}, `once: handler "pay" failed on message "1": *errors.errorString`},
		{&once.HandlerError{Handler: "pay", ID: "1", Err: fmt.Errorf("card 4242: %w", limit)}, `once: handler "pay" failed on message "1": ` + limit.Error()},
	} {
		assert.Equal(t, test.want, reasonOf(t, nil, test.err), "error %d", i)
	}
	assert.Equal(t, "DECLINED", reasonOf(t, strings.ToUpper, ack.Safe(errors.New("declined"))))
	assert.NoError(t, ack.Safe(nil))
}
