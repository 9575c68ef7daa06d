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

func TestStoredErrorsHaveNoTokenOfAURL(t *testing.T) {
	failure := &url.Error{Op: "Post", URL: "https://bank.example/hooks/secret", Err: errors.New("EOF")}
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
	} {
		w := newWorld(t)
		w.start()
		w.work(w.deploy(h))

		found, err := ops.Find(t.Context(), w.db, "order")
		require.NoError(t, err)
		require.NotEmpty(t, found)
		story, err := ops.Show(t.Context(), w.db, found[0].Subject, ops.ShowOptions{})
		require.NoError(t, err)
		assert.Contains(t, fmt.Sprint(story), "https://bank.example", name)
		assert.NotContains(t, fmt.Sprint(story), "hooks/secret", name)
	}
}
