package eventlog

import (
	"context"

	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
)

// A cursorDeferrer is the port of a transaction on the engine.
type cursorDeferrer interface {
	// DeferCursor has the commit move the cursor past an event, which saves a round trip. If the observer is no longer
	// as it is known, the commit fails, and the transaction runs again. It returns false if it has done nothing.
	DeferCursor(ctx context.Context, known ObserverState, event uint64) (bool, error)
}

// commitWithProgress calls body in a transaction, which also saves that a batch has handled its events up to last.
func commitWithProgress[T Observers](ctx context.Context, s TxLog[T], b *batch, last Recorded, body func(context.Context, T) error) error {
	var failure error
	var saved ObserverState
	isDeferred := false
	err := runner.InLeasedTx(ctx, s.InTx, func(ctx context.Context, tx T) (err error) {
		failure = nil
		if isDeferred { // if the progress has failed the last commit, the handler must not get the event again
			if saved, err = tx.SaveObserver(ctx, b.progress(last)); err != nil {
				return err
			}
			failure = body(ctx, tx)
			return failure
		}
		if failure = body(ctx, tx); failure != nil {
			return failure
		}
		if engine, ok := port.OfBackend(tx).(cursorDeferrer); ok && b.retry == nil {
			if isDeferred, err = engine.DeferCursor(ctx, b.saved, last.Number); isDeferred || err != nil {
				saved = b.saved
				saved.Next = last.Number + 1
				return err
			}
		}
		saved, err = tx.SaveObserver(ctx, b.progress(last))
		return err
	})
	if failure != nil {
		return errkind.Without(failure) // whatever it is, nothing was committed
	}
	if err == nil {
		b.saved = saved
	}
	return err
}
