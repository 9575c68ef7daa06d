package inspect

import (
	"context"
	"strings"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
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

	// EndEffectDelay lets relays claim an effect now that waits for its next attempt, and records the act. For any other effect it
	// changes nothing, and says why.
	EndEffectDelay(ctx context.Context, owner, id string, act audit.Act) (DelayResult, error)

	// ChangeNamedLimit stores what the request decides under the limit's lock, with its act. Waiting workers learn of it.
	ChangeNamedLimit(ctx context.Context, req ChangeNamedLimit) (found bool, err error)

	// CountBehind returns what waits behind each of these queued effects, which have different owners. It reads a limited number of rows
	// for all of them together.
	CountBehind(ctx context.Context, effects []Effect) ([]Behind, error)

	// LowerPruneMarks lowers the marks that lie in the future to the store's time, and returns them, also after an error. If there
	// are any, it records the act.
	LowerPruneMarks(ctx context.Context, req LowerPruneMarks) ([]PruneMark, error)
}

// ReachJobs is [port.Reach] for the store that has the jobs of db.
func ReachJobs(ctx context.Context, db occurrence.Operations) (Port, error) {
	return reach(ctx, db, port.FindOccurrences, func(ctx context.Context) error {
		_, err := db.FindOccurrences(ctx, occurrence.FindOccurrences{ID: strings.Repeat("0", 64)})
		return err
	})
}

// ReadTime returns the time of the store that has the jobs of db. Ages count by that time, from which this machine's
// clock can differ. If db does not tell its time, the result is this machine's.
func ReadTime(ctx context.Context, db occurrence.Operations) (time.Time, error) {
	p, err := ReachJobs(ctx, db)
	if port.IsHidden(err) {
		return time.Now(), nil
	}
	if err != nil {
		return time.Time{}, err
	}
	return p.NewReader().Now(ctx)
}

// ReachLedger is [port.Reach] for the store that has the ledger of db.
func ReachLedger(ctx context.Context, db ack.Ledger) (Port, error) {
	return reach(ctx, db, port.GetEvidence, func(ctx context.Context) error {
		_, err := db.GetEvidence(ctx, jobstep.CallPrefix) // no record has this key
		return err
	})
}

func reach(ctx context.Context, db any, call port.Call, send func(ctx context.Context) error) (Port, error) {
	reached, err := port.Reach(ctx, db, call, send)
	if err != nil {
		return nil, err
	}
	return asPort(db, reached)
}

func asPort(db any, reached port.Port) (Port, error) {
	p, ok := reached.(Port)
	if !ok {
		return nil, &port.HiddenError{Remedy: port.Remedy(db)}
	}
	return p, nil
}
