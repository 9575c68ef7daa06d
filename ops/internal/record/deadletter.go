package ops

import (
	"context"
	"slices"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/deadletter"
	"github.com/countersign/countersign/internal/port/inspect"
)

// stateDeadLetter is the state of a delivery of which the store has a body.
const stateDeadLetter = "dead_letter"

// letters returns the dead letters and failed attempts, or nil if db keeps none. A wrapper can have them in another store than the jobs.
func (l *look) letters(ctx context.Context) (deadletter.Store, error) {
	if !l.hasAskedForLedger {
		p, err := inspect.ReachLedger(ctx, l.db)
		if err != nil && !port.IsHidden(err) {
			return nil, err
		}
		l.ledger = p
		l.hasAskedForLedger = true
	}
	if l.ledger == nil {
		return nil, nil
	}
	return l.ledger.Letters(), nil
}

func (l *look) requireLetters(ctx context.Context) (deadletter.Store, error) {
	letters, err := l.letters(ctx)
	if err == nil && letters == nil {
		err = unsupported(l.db, "dead letters, and the erasure of deliveries")
	}
	return letters, err
}

// readLetters returns the first letters with a key.
func (l *look) readLetters(ctx context.Context, key string) ([]deadletter.Head, error) {
	letters, err := l.letters(ctx)
	if err != nil || letters == nil {
		return nil, err
	}
	heads, _, err := letters.ListLetters(ctx, deadletter.Page{Name: key, Limit: maxItems})
	return heads, err
}

// findLetters returns an item for each key that has such letters.
func (l *look) findLetters(ctx context.Context, m deadletter.Match) ([]Item, error) {
	letters, err := l.letters(ctx)
	if err != nil || letters == nil {
		return nil, err
	}
	heads, err := letters.FindLetters(ctx, m)
	return letterItems(heads), err
}

// letterItems returns an item for each run of letters with the same key.
func letterItems(heads []deadletter.Head) (items []Item) {
	for _, h := range slices.CompactFunc(heads, func(a, b deadletter.Head) bool { return a.Key == b.Key }) {
		items = append(items, letterItem(h))
	}
	return items
}

func letterItem(h deadletter.Head) Item {
	i := Item{Subject: deliverySubject(h.Key), Title: h.Delivery, State: stateDeadLetter, Since: h.KeptAt, Error: h.Reason, Name: gateOf(h.Key)}
	i.Actions = []Action{Erase}
	i.Note = "The store keeps the message as a dead letter, until you erase it or it expires."
	if h.Provisional {
		i.Note = "The store keeps a copy of the message until it is handled, in case the broker deletes it."
	}
	return i
}

// addLetter says that the store has the body of a delivery.
func (i *Item) addLetter(letter Item) {
	i.addNote(letter.Note)
	i.Actions = append(i.Actions, letter.Actions...)
}
