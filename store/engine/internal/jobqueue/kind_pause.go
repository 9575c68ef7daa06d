package jobqueue

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A kind that is paused for all tenants has a property. The first row of the kind in a queue copies that pause, and
// marks it with [reserved.InheritedPause], so claims find it where they find any other.
//
// A resume deletes the property and clears the marked rows. Recording locks nothing, so a transaction that has read the
// property can commit its row after that. A claim that meets a marked row therefore reads the property, and clears the
// row if it is gone.

// KindPausePrefix begins the names of those properties. It is stored format.
const KindPausePrefix = "pause/"

// KindPauseProperty returns the name of the property of a kind.
func KindPauseProperty(kind TriggerKey) string {
	return KindPausePrefix + digest.Of("countersign/pause/v1", kind.EventStore, kind.ID)
}

// DecodeKindPause returns the pause in a property.
func DecodeKindPause(row schema.PropertyRow) (p inspect.KindPause, _ error) {
	if err := json.Unmarshal([]byte(row.Value), &p); err != nil {
		return p, fmt.Errorf("engine: the property %q is damaged: %w", row.Name, err)
	}
	return p, nil
}

// InheritedFrom returns the pause of a row that inherits p.
func InheritedFrom(p inspect.KindPause) occurrence.Act {
	operator := p.Operator[:min(len(p.Operator), countersign.MaxIdentityBytes-len(reserved.InheritedPause))]
	return occurrence.Act{Operator: strings.ToValidUTF8(operator, "") + reserved.InheritedPause, Reason: p.Reason, At: p.Since}
}

// HasInheritedPause reports whether a row is marked.
func HasInheritedPause(row schema.QueueTriggerRow) bool {
	return reserved.IsInheritedPause(row.Paused.Operator)
}

// FirstRows collects the rows with which triggers begin in their queues. The zero value is ready for use.
type FirstRows struct {
	rows  []schema.QueueTriggerRow
	kinds []TriggerKey
}

// Add adds the row of a queue in an event store.
func (f *FirstRows) Add(eventStore string, row schema.QueueTriggerRow) {
	f.rows = append(f.rows, row)
	f.kinds = append(f.kinds, TriggerKey{eventStore, row.Trigger})
}

// Inherit returns the rows with the pauses of their kinds. It reads nothing if there are no rows.
func (f *FirstRows) Inherit(ctx context.Context, db driver.Reader) ([]schema.QueueTriggerRow, error) {
	if len(f.rows) == 0 {
		return nil, nil
	}
	found, pauses := table.Find(schema.PropertyByName), map[TriggerKey]occurrence.Act{}
	for _, kind := range f.kinds {
		if _, isAsked := pauses[kind]; !isAsked {
			pauses[kind] = occurrence.Act{}
			found.Add(schema.PropertyRow{Name: KindPauseProperty(kind)})
		}
	}
	if err := db.Read(ctx, &found.Read); err != nil {
		return nil, err
	}
	for row := range found.Each {
		p, err := DecodeKindPause(row)
		if err != nil {
			return nil, err
		}
		pauses[TriggerKey{p.EventStore, p.Trigger}] = InheritedFrom(p)
	}
	for i, kind := range f.kinds {
		f.rows[i].Paused = pauses[kind]
	}
	return f.rows, nil
}

// ClearEndedPauses clears those of some marked rows whose kinds have no pause any more, and reports whether there were
// any.
func ClearEndedPauses(ctx context.Context, db driver.Driver, eventStore string, marked []schema.QueueTriggerRow) (bool, error) {
	ended, err := withEndedPause(ctx, db, eventStore, marked)
	if err != nil || len(ended) == 0 {
		return false, err
	}
	err = Change(ctx, db, "configure", func(ctx context.Context, tx driver.Tx) error {
		locked := table.Find(LockTriggerIfFree, marked...)
		if err := tx.Read(ctx, &locked.Read); err != nil {
			return err
		}
		ended, err = withEndedPause(ctx, tx, eventStore, locked.Rows())
		if err != nil {
			return err
		}
		return tx.Write(ctx, table.Put(schema.QueueTriggerTable, ended...).Write)
	})
	return len(ended) > 0, err
}

// withEndedPause returns the marked rows whose kinds have no pause, without their own.
func withEndedPause(ctx context.Context, db driver.Reader, eventStore string, rows []schema.QueueTriggerRow) (ended []schema.QueueTriggerRow, _ error) {
	var marked FirstRows
	for _, row := range rows {
		if HasInheritedPause(row) {
			marked.Add(eventStore, row)
		}
	}
	current, err := marked.Inherit(ctx, db)
	for _, row := range current {
		if !HasInheritedPause(row) {
			ended = append(ended, row)
		}
	}
	return ended, err
}
