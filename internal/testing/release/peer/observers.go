package peer

import (
	"context"
	"errors"
	"log/slog"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store"
)

// Observe lets the observer of [CopierOptions] catch up, with [CopyEvent] and a transaction for each event.
const Observe Verb = "observe"

// CopierOptions are those of the observer that both versions run. They share a holder, so that a takeover after a kill
// need not wait for the lease. Its claim still fences the killed process.
var CopierOptions = eventlog.ObserverOptions{
	Name: "copier", Holder: "copier", Sequence: eventlog.Log(namespaceOf("observed")), Logger: slog.New(slog.DiscardHandler),
}

// EventCopies is the sequence that [CopyEvent] appends to.
var EventCopies = eventlog.Log(namespaceOf("copies"))

// CopyEvent copies an event. The first attempt of every 30th event fails after it has written.
func CopyEvent(ctx context.Context, tx store.Backend, d eventlog.Delivery) error {
	_, err := tx.AppendEvents(ctx, eventlog.AppendEvents{Sequence: EventCopies, Events: []eventlog.Event{d.Event}})
	if err == nil && d.Number%30 == 2 && d.Attempt == 1 {
		return errors.New("fails after it has written")
	}
	return err
}

// TxLog makes any backend an [eventlog.TxLog].
type TxLog struct{ store.Backend }

// InTx implements [eventlog.TxLog].
func (l TxLog) InTx(ctx context.Context, body func(context.Context, store.Backend) error) error {
	return store.Atomically(ctx, l.Backend, body)
}

func (w Worker) observe(ctx context.Context) error {
	observer, err := eventlog.NewTxObserver(TxLog{w.DB}, CopyEvent, CopierOptions)
	if err != nil {
		return err
	}
	return observer.CatchUp(ctx)
}
