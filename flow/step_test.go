package flow_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/require"
)

func TestFlowWithEachKindOfStepCompletesOrIsUndone(t *testing.T) {
	for _, isCancelled := range []bool{false, true} {
		t.Run(fmt.Sprint("cancelled=", isCancelled), func(t *testing.T) {
			w := newWorld(t)
			ref := w.start()
			reserve := func(ctx context.Context, _ *memory.Tx) (string, error) { return w.book("stock")(ctx, "") }
			release := func(ctx context.Context, _ *memory.Tx, item string) error { return w.takeBack(ctx, "", item) }
			worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
				_, _ = flow.Tx(f, w.db, "reserve", reserve, flow.UndoTx(release), flow.Attempts(3))
				_, err := flow.Call(f, "card", failWith(fmt.Errorf("no funds: %w", errDeclined)), w.find, w.refund())
				if errors.Is(err, errDeclined) {
					_ = w.charge(f, "backup")
				}
				_, _ = flow.Step(f, "label", w.book("label"), flow.UndoStep(w.takeBack))
				child, _ := part.StartChild(f, "pack", "box")
				box, _ := child.Wait(f, "packed")
				_ = flow.Sleep(f, "pause", day)
				settlement, _ := settled.Await(f, "settlement", 7*day)
				parcel, err := flow.Step(f, "ship", w.book("parcel"), flow.Irreversible)
				return box + " " + settlement + " " + parcel, err
			}, func(f *flow.Run, input string) (string, error) {
				return flow.Step(f, "fold", w.book(input), flow.Repeatable)
			})

			w.work(worker, time.Hour, day)
			require.Equal(t, `signal "settled" in step "settlement"`, w.job().WaitsFor)
			if isCancelled {
				require.NoError(t, ref.Cancel(t.Context(), w.db, "no longer wanted"))
				w.work(worker)
				w.requireFailure(flow.ErrCancelled)
				w.requireBooked("stock", "backup", "label", "box", "-label", "-backup", "-stock")
				return
			}
			require.NoError(t, settled.Send(t.Context(), w.db, ref, "paid"))
			w.work(worker)
			w.requireResult("box paid parcel")
			w.requireBooked("stock", "backup", "label", "box", "parcel")
		})
	}
}
