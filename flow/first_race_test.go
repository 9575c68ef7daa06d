package flow_test

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/assert"
)

// A lossyDriver loses the reply to a commit if it has something to do meanwhile.
type lossyDriver struct {
	driver.Driver
	meanwhile atomic.Pointer[func()]
}

func (d *lossyDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	if err := d.Driver.Transact(ctx, body); err != nil {
		return err
	}
	if meanwhile := d.meanwhile.Swap(nil); meanwhile != nil {
		(*meanwhile)()
		return &driver.UnknownOutcomeError{Err: errLost}
	}
	return nil
}

// The repeated start finds the child ended, while the run has not read the signal.
func TestChildWhoseStartIsRepeatedDoesNotOvertakeASignal(t *testing.T) {
	w := newWorld(t)
	packer := w.newWorker()
	part.Handle(packer, func(*flow.Run, string) (string, error) { return "packed", nil })
	settleAndPack := func() {
		assert.NoError(t, settled.Send(t.Context(), w.db, checkout.Ref("order"), "yes"))
		w.Advance(time.Second)
		handled, err := packer.RunDue(t.Context())
		assert.NoError(t, err)
		assert.Len(t, handled.Done, 1)
	}
	lossy := &lossyDriver{Driver: engine.DriverOf(w.db.Store)}
	db := engine.New(lossy, engine.Options{BusyTimeout: time.Minute})
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	runs := 0
	checkout.Handle(worker, func(f *flow.Run, input string) (string, error) {
		if runs++; runs == 1 {
			lossy.meanwhile.Store(&settleAndPack)
		}
		return w.race(flow.After(day), nil)(f, input)
	})

	w.start()
	w.work(worker, 0)
	w.requireResult("settled yes")
}
