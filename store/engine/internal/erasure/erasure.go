package erasure

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// An Erasure is the progress of deleting an owner or a namespace. Its JSON is stored as a property.
type Erasure struct {
	Owner      string    `json:"owner,omitzero"`
	EventStore string    `json:"event_store,omitzero"`
	Namespace  string    `json:"namespace,omitzero"`
	Since      time.Time `json:"since"`
	Steps      int       `json:"steps"`             // so far; it shows others that the erasure moves
	Parents    []Parent  `json:"parents,omitempty"` // whose rows are still to be deleted

	// NotBefore is set if this is only the second look at a dropped queue: see detachQueue.
	NotBefore time.Time `json:"not_before,omitzero"`
}

// A Parent is a row with whose key the rows of other tables begin.
type Parent struct {
	Table string `json:"table"`
	Key   int64  `json:"key"`
	Done  int    `json:"done,omitzero"` // how many of its childTables have no more rows
}

const erasurePrefix = "erasure/"

// DroppedNamespace returns the namespace that is being dropped, or the zero value.
func (e *Erasure) DroppedNamespace() countersign.Namespace {
	return countersign.Namespace{EventStore: e.EventStore, Name: e.Namespace}
}

func ownerProperty(owner string) string { return erasurePrefix + "owner/" + owner }

// NamespaceProperty names the property that exists while the drop of a namespace is unfinished. Requests read it together
// with their own rows.
func NamespaceProperty(ns countersign.Namespace) string {
	return fmt.Sprintf("%snamespace/%d/%s/%s", erasurePrefix, len(ns.EventStore), ns.EventStore, ns.Name)
}

// String says what is being erased, for messages.
func (e *Erasure) String() string {
	if e.Owner != "" {
		return fmt.Sprintf("owner %q", e.Owner)
	}
	return fmt.Sprintf("namespace %q in event store %q", e.Namespace, e.EventStore)
}

func (e *Erasure) row(name string) schema.PropertyRow {
	value, _ := json.Marshal(e) // texts, numbers and the store's times can always be encoded
	return schema.PropertyRow{Name: name, Value: string(value)}
}

func decode(value string) (*Erasure, error) {
	var e Erasure
	if err := json.Unmarshal([]byte(value), &e); err != nil {
		return nil, &store.UnusableError{Reason: "the record of an unfinished erasure is damaged", Err: err}
	}
	return &e, nil
}

// Each calls f with the stored erasures and the names of their properties.
func Each(ctx context.Context, r driver.Reader, f func(name string, e *Erasure)) error {
	const pageSize = 100
	for after := (schema.PropertyRow{Name: erasurePrefix}); ; {
		page := table.Find(schema.PropertiesAfter, after)
		page.Limit = pageSize
		if err := r.Read(ctx, &page.Read); err != nil {
			return err
		}
		for after = range page.Each {
			if !strings.HasPrefix(after.Name, erasurePrefix) {
				return nil
			}
			e, err := decode(after.Value)
			if err != nil {
				return err
			}
			f(after.Name, e)
		}
		if page.Found.Len() < pageSize {
			return nil
		}
	}
}

// Unfinished returns the erasures that have begun and not ended. The second looks at dropped queues don't count.
func Unfinished(ctx context.Context, r driver.Reader) (all []*Erasure, err error) {
	err = Each(ctx, r, func(_ string, e *Erasure) {
		if e.NotBefore.IsZero() {
			all = append(all, e)
		}
	})
	return all, err
}

// An Eraser does the steps of stored erasures, each in a transaction of its own. It serves one call.
type Eraser struct {
	DB      driver.Driver
	Limit   int               // of rows in a step; must be positive
	Unknown func(error) error // makes the caller's error for an unknown outcome

	dropped eventlog.Dropped // by its steps so far
}

// Resume does one step of the first erasure that is due, and reports whether there was one.
func (e *Eraser) Resume(ctx context.Context, now time.Time) (found bool, err error) {
	var due string
	err = Each(ctx, e.DB, func(name string, stored *Erasure) {
		isWaiting := stored.NotBefore.After(now) && !clockjump.IsAhead(stored.NotBefore.Add(-lateJobsTime), now)
		if due == "" && !isWaiting {
			due = name
		}
	})
	if err != nil || due == "" {
		return false, err
	}
	_, err = e.step(ctx, due)
	return true, err
}

// step does the next step of the erasure in this property. done is true if the erasure has ended.
func (e *Eraser) step(ctx context.Context, name string) (done bool, err error) {
	var s step
	err = txn.Run(ctx, e.DB, func(ctx context.Context, tx driver.Tx) error {
		s = step{tx: tx, budget: e.Limit}
		done = true
		value, err := txn.ReadProperty(ctx, tx, schema.LockProperty, name)
		if value == "" {
			return err
		}
		s.Erasure, err = decode(value)
		if err != nil {
			return err
		}
		s.Steps++
		done, err = s.run(ctx)
		switch {
		case err != nil:
			return err
		case done:
			return tx.Write(ctx, table.Delete(schema.PropertyTable, schema.PropertyRow{Name: name}).Write)
		}
		return tx.Write(ctx, table.Put(schema.PropertyTable, s.row(name)).Write)
	}, e.Unknown)
	if err != nil {
		return false, err
	}
	e.dropped.Sequences += s.dropped.Sequences
	e.dropped.Events += s.dropped.Events
	e.dropped.Receipts += s.dropped.Receipts
	e.dropped.Observers += s.dropped.Observers
	e.dropped.Occurrences += s.dropped.Occurrences
	return done, nil
}

// finish does all steps that are left. Something was written before, so any failure is an unknown outcome: the caller must repeat the
// request.
func (e *Eraser) finish(ctx context.Context, name string) error {
	var before string
	for {
		done, err := e.step(ctx, name)
		if _, busy := errors.AsType[*store.BusyError](err); busy { // another process may be doing the steps
			current, readErr := txn.ReadProperty(ctx, e.DB, schema.PropertyByName, name)
			if readErr == nil && (current == "" || current != before) {
				before = current
				continue
			}
		}
		switch {
		case done, errors.Is(err, countersign.ErrUnknownOutcome):
			return err
		case err != nil:
			return e.Unknown(err)
		}
	}
}

// A childTable is a table whose rows are deleted by the beginning of their key.
type childTable struct {
	*driver.Table
	keys    *driver.Query
	rows    *driver.Query // whole rows, so that a page is limited in bytes, too
	deletes *driver.Change
}

func childOf(t *driver.Table, prefix int) childTable {
	return childTable{
		Table:   t,
		keys:    &driver.Query{Table: t, Equal: prefix, Columns: t.PrimaryKey()},
		rows:    &driver.Query{Table: t, Equal: prefix, MaxBytes: eventlog.MaxPageBytes},
		deletes: &driver.Change{Kind: driver.Delete, Table: t},
	}
}

// childTables are by the name of the parent's table. Their order is stored, in [Parent.Done].
var childTables = describeChildren()

func describeChildren() map[string][]childTable {
	all := map[string][]childTable{}
	for parent, children := range schema.Children {
		for _, child := range children {
			all[parent] = append(all[parent], childOf(child, 1))
		}
	}
	return all
}

func readPrefix(q *driver.Query, limit int, prefix ...any) driver.Read {
	return driver.Read{Query: q, LookUps: driver.Rows{Width: len(prefix), Values: prefix}, Limit: limit}
}

// A step is one transaction of an erasure.
type step struct {
	*Erasure
	tx      driver.Tx
	budget  int // the rows that it may still delete
	dropped eventlog.Dropped
}

// queryCost is what a query counts for in the budget, so that many empty tables end a step, too.
const queryCost = 4

// run deletes rows until the budget is used up. done is true if none are left.
func (s *step) run(ctx context.Context) (done bool, err error) {
	for s.budget > 0 && !done && err == nil {
		switch {
		case len(s.Parents) > 0:
			err = s.deleteChildren(ctx)
		case s.Namespace != "":
			done, err = s.continueDrop(ctx)
		default:
			done = true
		}
	}
	return done, err
}

// deleteChildren deletes a page of the first parent's rows.
func (s *step) deleteChildren(ctx context.Context) error {
	p := &s.Parents[0]
	tables := childTables[p.Table]
	if p.Done < 0 || p.Done >= len(tables) {
		s.Parents = s.Parents[1:]
		return nil
	}
	last, err := s.deletePage(ctx, tables[p.Done], p.Key)
	if last {
		p.Done++
	}
	return err
}

// deletePage deletes the first rows whose key has the prefix, and reports whether they were the last ones.
func (s *step) deletePage(ctx context.Context, t childTable, prefix ...any) (last bool, err error) {
	page := readPrefix(t.rows, s.budget, prefix...)
	if err := s.tx.Read(ctx, &page); err != nil {
		return false, err
	}
	n := page.Found.Len()
	gone := driver.Write{Change: t.deletes, Rows: driver.Rows{Width: t.Key}}
	for i := range n {
		copy(gone.Add(), page.Found.Row(i))
	}
	writes := []driver.Write{gone}
	switch t.Table {
	case &schema.EventTable.Table:
		s.dropped.Events += int64(n)
	case &schema.EffectReceiptTable.Table:
		s.dropped.Receipts += int64(n)
	case &schema.OccurrenceTable.Table:
		s.dropped.Occurrences += int64(n)
	case &schema.OutboxTable.Table:
		writes = append(writes, deleteTimers(table.Typed(schema.OutboxTable, page)))
	}
	s.budget -= n + queryCost
	if page.Cut() {
		s.budget = 0
	}
	return n < page.Limit && !page.Cut(), s.tx.Write(ctx, writes...)
}
