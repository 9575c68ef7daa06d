package record

import (
	"context"
	"slices"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/deadletter"
	"github.com/countersign/countersign/internal/port/inspect"
)

// mostLetters is how many letters of one delivery are read for its item and its story.
const mostLetters = 100

// StateDeadLetter is the state of a delivery of which the store has a body.
const StateDeadLetter = "dead_letter"

// Letters returns the dead letters and failed attempts, or nil if db keeps none. A wrapper can have them in another store than the jobs.
func (v *View) Letters(ctx context.Context) (deadletter.Store, error) {
	if !v.hasAskedForLedger {
		p, err := inspect.ReachLedger(ctx, v.DB)
		if err != nil && !port.IsHidden(err) {
			return nil, err
		}
		v.Ledger = p
		v.hasAskedForLedger = true
	}
	if v.Ledger == nil {
		return nil, nil
	}
	return v.Ledger.Letters(), nil
}

// RequireLetters is [View.Letters] for a caller that can't do without them.
func (v *View) RequireLetters(ctx context.Context) (deadletter.Store, error) {
	letters, err := v.Letters(ctx)
	if err == nil && letters == nil {
		err = Unsupported(v.DB, "dead letters, and the erasure of deliveries")
	}
	return letters, err
}

// readLetters returns the first letters with a key.
func (v *View) readLetters(ctx context.Context, key string) ([]deadletter.Head, error) {
	letters, err := v.Letters(ctx)
	if err != nil || letters == nil {
		return nil, err
	}
	heads, _, err := letters.ListLetters(ctx, deadletter.Page{Name: key, Limit: mostLetters})
	return heads, err
}

// FindLetters returns an item for each key that has such letters.
func (v *View) FindLetters(ctx context.Context, m deadletter.Match) ([]Item, error) {
	letters, err := v.Letters(ctx)
	if err != nil || letters == nil {
		return nil, err
	}
	heads, err := letters.FindLetters(ctx, m)
	return LetterItems(heads), err
}

// LetterItems returns an item for each run of letters with the same key.
func LetterItems(heads []deadletter.Head) (items []Item) {
	for _, h := range slices.CompactFunc(heads, func(a, b deadletter.Head) bool { return a.Key == b.Key }) {
		items = append(items, letterItem(h))
	}
	return items
}

func letterItem(h deadletter.Head) Item {
	i := Item{Subject: DeliverySubject(h.Key), Title: h.Delivery, State: StateDeadLetter, Since: h.KeptAt, Error: h.Reason, Name: GateOf(h.Key)}
	i.Actions = []Action{Erase}
	i.Note = "The store keeps the message as a dead letter, until you erase it or it expires."
	if h.Provisional {
		i.Note = "The store keeps a copy of the message until it is handled, in case the broker deletes it."
	}
	return i
}

// addLetter says that the store has the body of a delivery.
func (i *Item) addLetter(letter Item) {
	i.AddNote(letter.Note)
	i.Actions = append(i.Actions, letter.Actions...)
}
