package engine

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// An erasure deletes an owner or a namespace that is too large for one transaction: see [Options].MaxDeletes. Its first transaction
// hides the rows from all requests, and stores the erasure as a property. Any process can then do the next step. The last one deletes
// the property.
type erasure struct {
	Owner      string    `json:"owner,omitzero"`
	EventStore string    `json:"event_store,omitzero"`
	Namespace  string    `json:"namespace,omitzero"`
	Since      time.Time `json:"since"`
	Steps      int       `json:"steps"`             // so far; it shows others that the erasure moves
	Parents    []parent  `json:"parents,omitempty"` // whose rows are still to be deleted

	// NotBefore is set if this is only the second look at a dropped queue: see detachQueue.
	NotBefore time.Time `json:"not_before,omitzero"`
}

// A parent is a row with whose key the rows of other tables begin.
type parent struct {
	Table string `json:"table"`
	Key   int64  `json:"key"`
	Done  int    `json:"done,omitzero"` // how many of its childTables have no more rows
}

const erasurePrefix = "erasure/"

func (e *erasure) namespace() countersign.Namespace {
	return countersign.Namespace{EventStore: e.EventStore, Name: e.Namespace}
}

func ownerErasure(owner string) string { return erasurePrefix + "owner/" + owner }

func namespaceErasure(ns countersign.Namespace) string {
	return fmt.Sprintf("%snamespace/%d/%s/%s", erasurePrefix, len(ns.EventStore), ns.EventStore, ns.Name)
}

func (e *erasure) String() string {
	if e.Owner != "" {
		return fmt.Sprintf("owner %q", e.Owner)
	}
	return fmt.Sprintf("namespace %q in event store %q", e.Namespace, e.EventStore)
}

func (e *erasure) row(name string) storeRow {
	value, _ := json.Marshal(e) // texts, numbers and the store's times can always be encoded
	return storeRow{name, string(value)}
}

func decodeErasure(value string) (*erasure, error) {
	var e erasure
	if err := json.Unmarshal([]byte(value), &e); err != nil {
		return nil, &store.UnusableError{Reason: "the record of an unfinished erasure is damaged", Err: err}
	}
	return &e, nil
}

// A childTable is a table whose rows are deleted by the beginning of their key.
type childTable struct {
	*driver.Table
	keys    *driver.Query
	rows    *driver.Query // whole rows, so that a page is limited in bytes, too
	deletes *driver.Change
}

func childOf[R any](t *table[R], prefix int) childTable {
	return childTable{
		Table:   &t.Table,
		keys:    &driver.Query{Table: &t.Table, Equal: prefix, Columns: t.PrimaryKey()},
		rows:    &driver.Query{Table: &t.Table, Equal: prefix, MaxBytes: eventlog.MaxPageBytes},
		deletes: &t.deletesAll,
	}
}

// childTables are by the name of the parent's table. Their order is stored, in parent.Done.
var childTables = map[string][]childTable{
	ownerTable.Name: {
		childOf(outboxTable, 1), childOf(historyTable, 1), childOf(snapshotTable, 1), childOf(inboxTable, 1),
		childOf(receiptTable, 1), childOf(latestTable, 1), childOf(relayLeaseTable, 1), childOf(parkedTable, 1),
	},
	sequenceTable.Name: {childOf(eventTable, 1), childOf(tagTable, 1), childOf(claimTable, 1)},
	observerTable.Name: {childOf(partitionTable, 1), childOf(skipTable, 1)},
	queueTable.Name:    {childOf(occurrenceTable, 1), childOf(idTable, 1), childOf(scheduleTable, 1), childOf(laneTable, 1)},
}

func readPrefix(q *driver.Query, limit int, prefix ...any) driver.Read {
	return driver.Read{Query: q, LookUps: driver.Rows{Width: len(prefix), Values: prefix}, Limit: limit}
}

// An erasureStep is one transaction of an erasure.
type erasureStep struct {
	*erasure
	tx      driver.Tx
	budget  int // the rows that it may still delete
	dropped eventlog.Dropped
}

// queryCost is what a query counts for in the budget, so that many empty tables end a step, too.
const queryCost = 4

// run deletes rows until the budget is used up. done is true if none are left.
func (s *erasureStep) run(ctx context.Context) (done bool, err error) {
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
func (s *erasureStep) deleteChildren(ctx context.Context) error {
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
func (s *erasureStep) deletePage(ctx context.Context, t childTable, prefix ...any) (last bool, err error) {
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
	case &eventTable.Table:
		s.dropped.Events += int64(n)
	case &effectReceiptTable.Table:
		s.dropped.Receipts += int64(n)
	case &occurrenceTable.Table:
		s.dropped.Occurrences += int64(n)
	case &outboxTable.Table:
		writes = append(writes, deleteTimerMarks(outboxTable.typed(page)))
	}
	s.budget -= n + queryCost
	if page.Cut() {
		s.budget = 0
	}
	return n < page.Limit && !page.Cut(), s.tx.Write(ctx, writes...)
}

// An eraser does the steps of stored erasures.
type eraser struct {
	db      driver.Driver
	limit   int // of rows in a step; see [Options].MaxDeletes
	unknown func(error) error
	dropped eventlog.Dropped // by its steps so far
}

// step does the next step of the erasure in this property. done is true if the erasure has ended.
func (e *eraser) step(ctx context.Context, name string) (done bool, err error) {
	var s erasureStep
	err = change(ctx, e.db, func(ctx context.Context, tx driver.Tx) error {
		s = erasureStep{tx: tx, budget: e.limit}
		done = true
		value, err := readProperty(ctx, tx, lockProperty, name)
		if value == "" {
			return err
		}
		s.erasure, err = decodeErasure(value)
		if err != nil {
			return err
		}
		s.Steps++
		done, err = s.run(ctx)
		switch {
		case err != nil:
			return err
		case done:
			return tx.Write(ctx, storeTable.deletes(storeRow{Name: name}).Write)
		}
		return tx.Write(ctx, storeTable.put(s.row(name)).Write)
	}, e.unknown)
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
func (e *eraser) finish(ctx context.Context, name string) error {
	var before string
	for {
		done, err := e.step(ctx, name)
		if _, busy := errors.AsType[*store.BusyError](err); busy { // another process may be doing the steps
			current, readErr := readProperty(ctx, e.db, storeByName, name)
			if readErr == nil && (current == "" || current != before) {
				before = current
				continue
			}
		}
		switch {
		case done, errors.Is(err, countersign.ErrUnknownOutcome):
			return err
		case err != nil:
			return e.unknown(err)
		}
	}
}

// eachErasure calls f with the stored erasures and the names of their properties.
func eachErasure(ctx context.Context, r driver.Reader, f func(name string, e *erasure)) error {
	const pageSize = 100
	for after := (storeRow{Name: erasurePrefix}); ; {
		page := propertiesAfter.find(after)
		page.Limit = pageSize
		if err := r.Read(ctx, &page.Read); err != nil {
			return err
		}
		for after = range page.each {
			if !strings.HasPrefix(after.Name, erasurePrefix) {
				return nil
			}
			e, err := decodeErasure(after.Value)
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

func unfinishedErasures(ctx context.Context, r driver.Reader) (all []*erasure, err error) {
	err = eachErasure(ctx, r, func(_ string, e *erasure) {
		if e.NotBefore.IsZero() {
			all = append(all, e)
		}
	})
	return all, err
}

var _ retention.Erasures = (*Retention)(nil)

// ListErasures implements [retention.Erasures].
func (r *Retention) ListErasures(ctx context.Context) ([]retention.Erasure, error) {
	if err := checkCall(ctx, r == nil, nil); err != nil {
		return nil, err
	}
	found, err := unfinishedErasures(ctx, r.db)
	if err != nil {
		return nil, err
	}
	all := make([]retention.Erasure, len(found))
	for i, e := range found {
		all[i] = retention.Erasure{Owner: e.Owner, Namespace: e.namespace(), Since: e.Since}
	}
	return all, nil
}

// resumeErasure does a step of an erasure, whose caller may have crashed. It reports whether there was one.
func (r *Retention) resumeErasure(ctx context.Context, now time.Time) (found bool, err error) {
	var due string
	err = eachErasure(ctx, r.db, func(name string, e *erasure) {
		if due == "" && !e.NotBefore.After(now) {
			due = name
		}
	})
	if err != nil || due == "" {
		return false, err
	}
	steps := eraser{db: r.db, limit: cmp.Or(r.maxDeletes, prunedAtOnce), unknown: unknownPruning}
	_, err = steps.step(ctx, due)
	return true, err
}
