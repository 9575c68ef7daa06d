package inspect

import (
	"context"
	"time"

	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/port"
)

// A Port is a [port.Port] with the operations for operators. Every port of the engine is one.
type Port interface {
	port.Port
	Eraser
	NewJobs
	Labels
	KindPauses

	// NewReader returns a reader for one look at the store.
	NewReader() Reader

	// ListSent returns all stored effects with their payloads, in no particular order: those of relay.Send and those
	// of owners. Their status says nothing about attempts and receipts. It reads the whole outbox, so it is for tests.
	ListSent(ctx context.Context) ([]Effect, error)

	// ErasePartition erases the errors of a partition and of the events that were skipped in it. If there were any, it records the act.
	ErasePartition(ctx context.Context, key eventlog.ObserverKey, source string, act audit.Act) error

	// EraseOutboxMessage deletes one effect with its receipt and its errors, and records the act. It refuses one that is pending.
	EraseOutboxMessage(ctx context.Context, owner, id string, act audit.Act) (found bool, err error)

	// ChangeNamedLimit stores what the request decides under the limit's lock, with its act. Waiting workers learn of it.
	ChangeNamedLimit(ctx context.Context, req ChangeNamedLimit) (found bool, err error)

	// CountBehind returns what waits behind each of these queued effects, which have different owners. It reads a limited number of rows
	// for all of them together.
	CountBehind(ctx context.Context, effects []Effect) ([]Behind, error)

	// LowerPruneMarks lowers the marks that lie in the future to the store's time, and returns them, also after an error. If there
	// are any, it records the act.
	LowerPruneMarks(ctx context.Context, req LowerPruneMarks) ([]PruneMark, error)
}

// Of returns the port of db. If db is not built on the engine, the error is a [*port.HiddenError].
func Of(db any) (Port, error) { return port.Require[Port](db) }

// ReadTime returns the time of a store. Ages count by that time, from which this machine's clock can differ. If db is
// not built on the engine, the result is this machine's.
func ReadTime(ctx context.Context, db any) (time.Time, error) {
	p, ok := port.Of(db).(Port)
	if !ok {
		return time.Now(), nil
	}
	return p.NewReader().Now(ctx)
}
