package durable

import (
	"context"
	"fmt"
	"iter"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/untyped"
)

// State returns the current state of an owner, and its position. Use it to show an owner. Don't decide on a command with it: the
// read takes no lock and checks no fence, so the owner can change at any time. Decide gets the state that counts.
//
// The state is computed for this call, and belongs to you. That applies the owner's events, or with [HostOptions].Checkpoints those
// after its checkpoint. State writes nothing. On a transaction, it sees what that transaction has committed to the owner.
//
// An owner that does not exist or was erased is an [*UnknownOwnerError], also with [HostOptions].Create. A closed one can be read.
// The other errors are those of the rules 1, 4 and 5 of [Host.Handle]. With an error, the state is the zero value.
func (h *Host[State, Command, Event]) State(ctx context.Context, owner string) (state State, position uint64, err error) {
	position, err = h.untyped().readState(ctx, owner, &state)
	return state, position, err
}

// readState sets the state that into points to, unless it returns an error.
func (h *untypedHost) readState(ctx context.Context, owner string, into any) (position uint64, err error) {
	if err := h.ready(ctx); err != nil {
		return 0, err
	}
	if err := h.machine.checkOwner(owner); err != nil {
		return 0, err
	}
	img, err := loadUnerased(ctx, h.store, owner, Parts{State: true})
	if err != nil {
		return 0, err
	}
	if img.Mode != h.machine.mode {
		return 0, &StateModeMismatchError{Owner: owner, Mode: img.Mode}
	}
	known, err := h.stateAt(ctx, Grant{Owner: owner}, nil, img, stateRequest{})
	if is[*CorruptImageError](err) { // a history also ends early if the owner is erased between two pages
		if _, loadErr := loadUnerased(ctx, h.store, owner, Parts{}); loadErr != nil {
			return 0, loadErr
		}
	}
	if err != nil {
		return 0, err
	}
	untyped.Copy(into, known.state)
	return known.position, nil
}

// History returns an owner's records after a position, in their order. With 0, that is the whole history. [Machine.Decode] gives you
// the event of a record. The store can be a transaction.
//
// It reads one page at a time, and ends at the position that the owner had when your loop began. An error ends it too. An owner that
// does not exist or was erased is an [*UnknownOwnerError]. One in [Snapshot] mode has no history: that is a [*StateModeMismatchError].
func History(ctx context.Context, s Store, owner string, after uint64) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		if err := yieldHistory(ctx, s, owner, after, yield); err != nil {
			yield(Record{}, err)
		}
	}
}

// yieldHistory loads the head with each page. ReadHistory would answer with an empty page for an owner that has been erased.
func yieldHistory(ctx context.Context, s Store, owner string, after uint64, yield func(Record, error) bool) error {
	switch {
	case s == nil:
		return &countersign.MalformedError{Field: "store", Reason: "is nil"}
	case ctx == nil:
		return &countersign.MalformedError{Field: "context", Reason: "is nil"}
	}
	end := uint64(countersign.MaxInteger)
	for {
		img, err := loadUnerased(ctx, s, owner, Parts{State: true, StateAfter: after, HistoryLimit: foldPage})
		if err != nil {
			return err
		}
		if img.Mode != EventHistory {
			return &StateModeMismatchError{Owner: owner, Mode: img.Mode}
		}
		end = min(end, img.Position)
		if after >= end {
			return nil
		}
		if len(img.History) == 0 {
			return img.corrupt(HistoryNotContiguous, "no record after %d, the owner is at position %d", after, img.Position)
		}
		for _, r := range img.History {
			if r.Position != after+1 {
				return img.corrupt(HistoryNotContiguous, "a record at position %d instead of %d", r.Position, after+1)
			}
			after = r.Position
			if !yield(r, nil) || after == end {
				return nil
			}
		}
	}
}

// loadUnerased loads parts of an owner that still has its data.
func loadUnerased(ctx context.Context, s Store, owner string, parts Parts) (Image, error) {
	img, err := s.LoadOwner(ctx, LoadOwner{Owner: owner, Parts: &parts})
	if err == nil && img.Erased {
		return Image{}, &erasedError{owner}
	}
	return img, err
}

// An erasedError is an [*UnknownOwnerError] without the advice to create the owner.
type erasedError struct{ owner string }

func (e *erasedError) Error() string { return fmt.Sprintf("durable: owner %q was erased", e.owner) }
func (e *erasedError) Unwrap() error { return &UnknownOwnerError{Owner: e.owner} }
