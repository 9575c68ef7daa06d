package rows

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/countersign/countersign/store"
)

const (
	RemedyOfEnd = "Later statements then commit by themselves, or begin a new transaction that is committed. " +
		"After such an error, all later statements and the commit must fail, whatever the handler does: see engine.InTx and engine.Exec. " +
		"If you use them already, no error has reached engine.Exec: make it fail when the connection has left its transaction."
	CauseOfUnnoticedEnd = "the server has rolled the transaction back, and the backend has not noticed. " + RemedyOfEnd
	CauseOfWrongKind    = "the driver returns the server's error as it is. Return a *store.BusyError for a conflict, and a *store.UnavailableError for a lost connection."
)

// endOnTheServer lets the server end the transaction in each way of the harness, at each position, with each reaction of the handler.
func (way rowWay) endOnTheServer(s *rowSession) {
	for _, name := range slices.Sorted(maps.Keys(s.hooks.Endings)) {
		s.checkEnding(name)
		for _, at := range s.positions(way) {
			for _, r := range way.possible(allReactions, at) {
				d := s.play(s.Context(), way, s.endingScript(name, at, r))
				s.requireAnotherTry(d)
			}
		}
	}
}

func (s *rowSession) endingScript(name string, at rowPosition, r reaction) rowScript {
	end := s.hooks.Endings[name]
	return rowScript{
		event:    fmt.Sprintf("the server ends the transaction (%s)", name),
		at:       at,
		disturb:  func(ctx context.Context, tx store.Backend) error { return end(ctx, s.observer.Backend, tx) },
		reaction: r,
		cause:    CauseOfUnnoticedEnd,
	}
}

// requireAnotherTry checks that once.Do, unless it has settled the message, tells its caller to try again.
func (s *rowSession) requireAnotherTry(d *rowDelivery) {
	s.Helper()
	if d.message.way == throughOnceDo && !d.isAckSafe && !isWorthRepeating(d.err) {
		s.failDelivery(d, "the error must match ErrRetryable or ErrUnknownOutcome", CauseOfWrongKind)
	}
}
