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
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// An Erasure deletes an owner or a namespace that is too large for one transaction: see [Options].MaxDeletes. Its first transaction
// hides the rows from all requests, and stores the erasure as a property. Any process can then do the next step. The last one deletes
// the property.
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
	Done  int    `json:"done,omitzero"` // how many of its ChildTables have no more rows
}

const erasurePrefix = "erasure/"

func (e *Erasure) DroppedNamespace() countersign.Namespace {
	return countersign.Namespace{EventStore: e.EventStore, Name: e.Namespace}
}

func OwnerProperty(owner string) string { return erasurePrefix + "owner/" + owner }

func NamespaceProperty(ns countersign.Namespace) string {
	return fmt.Sprintf("%snamespace/%d/%s/%s", erasurePrefix, len(ns.EventStore), ns.EventStore, ns.Name)
}

func (e *Erasure) String() string {
	if e.Owner != "" {
		return fmt.Sprintf("owner %q", e.Owner)
	}
	return fmt.Sprintf("namespace %q in event store %q", e.Namespace, e.EventStore)
}

func (e *Erasure) Row(name string) schema.PropertyRow {
	value, _ := json.Marshal(e) // texts, numbers and the store's times can always be encoded
	return schema.PropertyRow{Name: name, Value: string(value)}
}

func Decode(value string) (*Erasure, error) {
	var e Erasure
	if err := json.Unmarshal([]byte(value), &e); err != nil {
		return nil, &store.UnusableError{Reason: "the record of an unfinished erasure is damaged", Err: err}
	}
	return &e, nil
}

// A childTable is a table whose rows are deleted by the beginning of their key.
type childTable struct {
	*driver.Table
	Keys    *driver.Query
	rows    *driver.Query // whole rows, so that a page is limited in bytes, too
	deletes *driver.Change
}

func childOf[R any](t *table.Table[R], prefix int) childTable {
	return childTable{
		Table:   &t.Table,
		Keys:    &driver.Query{Table: &t.Table, Equal: prefix, Columns: t.PrimaryKey()},
		rows:    &driver.Query{Table: &t.Table, Equal: prefix, MaxBytes: eventlog.MaxPageBytes},
		deletes: &t.Deletes,
	}
}

// ChildTables are by the name of the parent's table. Their order is stored, in parent.Done.
var ChildTables = map[string][]childTable{
	schema.OwnerTable.Name: {
		childOf(schema.OutboxTable, 1), childOf(schema.HistoryTable, 1), childOf(schema.SnapshotTable, 1), childOf(schema.InboxTable, 1),
		childOf(schema.ReceiptTable, 1), childOf(schema.LatestTable, 1), childOf(schema.RelayLeaseTable, 1), childOf(schema.ParkedTable, 1),
	},
	schema.SequenceTable.Name: {childOf(schema.EventTable, 1), childOf(schema.TagTable, 1), childOf(schema.ClaimTable, 1)},
	schema.ObserverTable.Name: {childOf(schema.PartitionTable, 1), childOf(schema.SkipTable, 1)},
	schema.QueueTable.Name:    {childOf(schema.OccurrenceTable, 1), childOf(schema.IDTable, 1), childOf(schema.ScheduleTable, 1), childOf(schema.QueueTriggerTable, 1)},
}

func ReadPrefix(q *driver.Query, limit int, prefix ...any) driver.Read {
	return driver.Read{Query: q, LookUps: driver.Rows{Width: len(prefix), Values: prefix}, Limit: limit}
}

// An Step is one transaction of an erasure.
type Step struct {
	*Erasure
	Tx      driver.Tx
	Budget  int // the rows that it may still delete
	Dropped eventlog.Dropped
}

// QueryCost is what a query counts for in the budget, so that many empty tables end a step, too.
const QueryCost = 4

// Run deletes rows until the budget is used up. done is true if none are left.
func (s *Step) Run(ctx context.Context) (done bool, err error) {
	for s.Budget > 0 && !done && err == nil {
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
func (s *Step) deleteChildren(ctx context.Context) error {
	p := &s.Parents[0]
	tables := ChildTables[p.Table]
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
func (s *Step) deletePage(ctx context.Context, t childTable, prefix ...any) (last bool, err error) {
	page := ReadPrefix(t.rows, s.Budget, prefix...)
	if err := s.Tx.Read(ctx, &page); err != nil {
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
		s.Dropped.Events += int64(n)
	case &schema.EffectReceiptTable.Table:
		s.Dropped.Receipts += int64(n)
	case &schema.OccurrenceTable.Table:
		s.Dropped.Occurrences += int64(n)
	case &schema.OutboxTable.Table:
		writes = append(writes, DeleteTimerMarks(schema.OutboxTable.Typed(page)))
	}
	s.Budget -= n + QueryCost
	if page.Cut() {
		s.Budget = 0
	}
	return n < page.Limit && !page.Cut(), s.Tx.Write(ctx, writes...)
}

// An Eraser does the steps of stored erasures.
type Eraser struct {
	DB      driver.Driver
	Limit   int // of rows in a step; see [Options].MaxDeletes
	Unknown func(error) error
	Dropped eventlog.Dropped // by its steps so far
}

// Step does the next step of the erasure in this property. done is true if the erasure has ended.
func (e *Eraser) Step(ctx context.Context, name string) (done bool, err error) {
	var s Step
	err = txn.Run(ctx, e.DB, func(ctx context.Context, tx driver.Tx) error {
		s = Step{Tx: tx, Budget: e.Limit}
		done = true
		value, err := txn.ReadProperty(ctx, tx, schema.LockProperty, name)
		if value == "" {
			return err
		}
		s.Erasure, err = Decode(value)
		if err != nil {
			return err
		}
		s.Steps++
		done, err = s.Run(ctx)
		switch {
		case err != nil:
			return err
		case done:
			return tx.Write(ctx, schema.PropertyTable.Delete(schema.PropertyRow{Name: name}).Write)
		}
		return tx.Write(ctx, schema.PropertyTable.Put(s.Row(name)).Write)
	}, e.Unknown)
	if err != nil {
		return false, err
	}
	e.Dropped.Sequences += s.Dropped.Sequences
	e.Dropped.Events += s.Dropped.Events
	e.Dropped.Receipts += s.Dropped.Receipts
	e.Dropped.Observers += s.Dropped.Observers
	e.Dropped.Occurrences += s.Dropped.Occurrences
	return done, nil
}

// Finish does all steps that are left. Something was written before, so any failure is an unknown outcome: the caller must repeat the
// request.
func (e *Eraser) Finish(ctx context.Context, name string) error {
	var before string
	for {
		done, err := e.Step(ctx, name)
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

// Each calls f with the stored erasures and the names of their properties.
func Each(ctx context.Context, r driver.Reader, f func(name string, e *Erasure)) error {
	const pageSize = 100
	for after := (schema.PropertyRow{Name: erasurePrefix}); ; {
		page := schema.PropertiesAfter.Find(after)
		page.Limit = pageSize
		if err := r.Read(ctx, &page.Read); err != nil {
			return err
		}
		for after = range page.Each {
			if !strings.HasPrefix(after.Name, erasurePrefix) {
				return nil
			}
			e, err := Decode(after.Value)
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

func Unfinished(ctx context.Context, r driver.Reader) (all []*Erasure, err error) {
	err = Each(ctx, r, func(_ string, e *Erasure) {
		if e.NotBefore.IsZero() {
			all = append(all, e)
		}
	})
	return all, err
}

// DeleteTimerMarks returns the write that deletes the marks of effects with a time. A mark has the effect's id, and stays until that
// time even if the effect gets a receipt before.
func DeleteTimerMarks(effects *table.Read[schema.EffectRow]) driver.Write {
	marks := schema.MarkTable.Delete()
	for e := range effects.Each {
		if !e.NotBefore.IsZero() {
			marks.Add(schema.MarkRow{Kind: e.Kind, At: e.NotBefore.UnixMicro(), Owner: e.Owner, Effect: e.ID})
		}
	}
	return marks.Write
}
