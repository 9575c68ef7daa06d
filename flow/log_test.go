package flow_test

import (
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFailedFlowIsLoggedOnceItIsUndone(t *testing.T) {
	w := newWorld(t)
	worker, log := w.newLoggingWorker()
	checkout.Handle(worker, func(f *flow.Run, _ string) (string, error) {
		if err := w.charge(f, "charge"); err != nil {
			return "", err
		}
		if _, err := part.StartChild(f, "part", ""); err != nil { // the undoing takes a second run
			return "", err
		}
		if err := flow.Sleep(f, "wait", time.Minute); err != nil {
			return "", err
		}
		return "", errDeclined
	})
	part.Handle(worker, func(f *flow.Run, _ string) (string, error) { return "", flow.Sleep(f, "wait", day) })
	w.start()
	w.work(worker, time.Minute)

	w.requireFailure(errDeclined)
	require.Equal(t, 1, strings.Count(log.String(), "\n"), "the cancelled child has not failed: %s", log)
	assert.Regexp(t, `level=WARN msg="worker: a flow has failed" .*idempotency_id=order .*error=declined`, log.String())
}
