package flow_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/require"
)

func TestRetryWithAnOldKeyIsLogged(t *testing.T) {
	notYet := occurrence.NotYet(time.Hour, errLost)
	for name, test := range map[string]struct {
		step     func(w *world, f *flow.Run)
		isLogged bool
	}{
		"a Step": {func(_ *world, f *flow.Run) { _, _ = flow.Step(f, "charge", failWith(notYet)) }, true},
		"an undo": {func(w *world, f *flow.Run) {
			_, _ = flow.Step(f, "charge", w.book("charge"), flow.UndoStep(func(context.Context, string, string) error { return notYet }))
		}, true},
		"a Step that only reads": {func(_ *world, f *flow.Run) { _, _ = flow.Step(f, "charge", failWith(notYet), flow.Repeatable) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.start()
			worker, log := w.deployWithLog(func(f *flow.Run, _ string) (string, error) {
				_ = flow.Sleep(f, "pause", 2*day)
				test.step(w, f)
				return "", errDeclined
			})
			w.work(worker, 2*day)
			sentAt := w.Now()
			w.work(worker, 12*time.Hour, 11*time.Hour)
			require.Empty(t, log.String())
			w.work(worker, 2*time.Hour)
			if !test.isLogged {
				require.Empty(t, log.String())
				return
			}
			require.Regexp(t, `level=WARN .*older than 24 hours.* step=charge`, log.String())
			history, err := flowstore.Decode(w.job().Receipts)
			require.NoError(t, err)
			require.WithinDuration(t, sentAt, history.Steps[len(history.Steps)-1].FirstSentAt(), time.Minute)
		})
	}
}
