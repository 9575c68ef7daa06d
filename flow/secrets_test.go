package flow_test

import (
	"errors"
	"fmt"
	"net/url"
	"testing"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestStoredAndLoggedErrorsHaveNoTokenOfAURL(t *testing.T) {
	failure := &url.Error{Op: "Post", URL: "https://bank.example/hooks/secret", Err: errors.New("EOF")}
	final := fmt.Errorf("%w: %w", errDeclined, failure)
	call := func(err error) handler {
		return func(f *flow.Run, _ string) (string, error) { return flow.Call(f, "post", failWith(err), nil) }
	}
	for name, h := range map[string]handler{
		"step":      func(f *flow.Run, _ string) (string, error) { return flow.Step(f, "post", failWith(failure)) },
		"call":      call(failure),
		"safe":      call(ack.Safe(failure)),
		"no effect": call(flow.NotDone(failure.Error())),
		"handler":   func(*flow.Run, string) (string, error) { return "", failure },
		"panic":     func(*flow.Run, string) (string, error) { panic(failure) },

		"final in a step":      func(f *flow.Run, _ string) (string, error) { return flow.Step(f, "post", failWith(final)) },
		"final in a call":      call(final),
		"final in the handler": func(*flow.Run, string) (string, error) { return "", final },
	} {
		w := newWorld(t)
		w.start()
		worker, log := w.newLoggingWorker()
		checkout.Handle(worker, h)
		w.work(worker)
		assert.NotEmpty(t, log.String(), name)
		assert.NotContains(t, log.String(), "hooks/secret", name)

		found, err := ops.Find(t.Context(), w.db, "order")
		require.NoError(t, err)
		require.NotEmpty(t, found)
		story, err := ops.Show(t.Context(), w.db, found[0].Subject, ops.ShowOptions{})
		require.NoError(t, err)
		assert.Contains(t, fmt.Sprint(story), "https://bank.example", name)
		assert.NotContains(t, fmt.Sprint(story), "hooks/secret", name)
	}
}

func TestFinalErrorLosesOnlyTheURLOfARequest(t *testing.T) {
	failure := &url.Error{Op: "Post", URL: "https://bank.example/pay?key=secret", Err: errors.New("402")}
	w := newWorld(t)
	w.start()
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		return flow.Step(f, "pay", failWith(fmt.Errorf("%w: %w, see https://bank.example/help?case=7", errDeclined, failure)))
	}))

	_, err := w.result()
	require.ErrorIs(t, err, errDeclined)
	assert.EqualError(t, err, `declined: Post "https://bank.example": 402, see https://bank.example/help?case=7`)
}
