package events

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/feedheads"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// ReadEvents implements [eventlog.Store].
func (e *Events) ReadEvents(ctx context.Context, req eventlog.ReadEvents) (eventlog.Page, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return eventlog.Page{}, err
	}
	req.Sequence = req.Sequence.Named()
	req.Limit = cmp.Or(req.Limit, eventlog.DefaultPageLimit)
	var row schema.SequenceRow
	var found []eventlog.Recorded
	var heads feedheads.Heads
	var err error
	through := uint64(math.MaxUint64)
	if req.Sequence == Feed {
		row, found, heads, err = e.readMoves(ctx, req)
	} else {
		row, err = e.view(ctx, req.Sequence, func(r driver.Reader, key int64) (err error) {
			found, through, err = findEvents(ctx, r, key, req.Filter, req.From, req.Limit+1)
			return err
		})
	}
	if err != nil {
		return eventlog.Page{}, err
	}
	if err := eventrules.CheckNumber(req.Sequence, req.From, req.Incarnation, row.Tail()); err != nil {
		return eventlog.Page{}, err
	}
	// Later reads of a long search may have found what was appended since the first one.
	end := row.Next
	if req.Before > 0 {
		end = min(end, req.Before)
	}
	if i := slices.IndexFunc(found, func(r eventlog.Recorded) bool { return r.Number >= end }); i >= 0 {
		found = found[:i]
	}
	page := eventrules.NewPage(req, found, row.Next)
	if err := e.sealer.OpenEvents(ctx, page.Events); err != nil {
		return eventlog.Page{}, err
	}
	page.Tail = row.Next
	page.Heads = heads
	page.Incarnation = row.Tail().Incarnation
	if page.End && through < end {
		page.Next = through
		page.End = false
	}
	return page, nil
}

// ReadTail implements [eventlog.Store].
func (e *Events) ReadTail(ctx context.Context, req eventlog.ReadTail) (eventlog.Tail, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return eventlog.Tail{}, err
	}
	req.Sequence = req.Sequence.Named()
	if req.Sequence == Feed {
		if _, err := e.lookForRead(ctx, nil); err != nil {
			return eventlog.Tail{}, err
		}
		return e.tailOfFeed(ctx, req.Filter)
	}
	for {
		var tail eventlog.Tail
		row, err := e.view(ctx, req.Sequence, func(r driver.Reader, key int64) (err error) {
			if !req.Filter.Empty() {
				tail.Last, tail.Found, err = highestEvent(ctx, r, key, math.MaxUint64, req.Filter, 0)
			}
			return err
		})
		if err != nil || row.Next == 0 {
			return eventlog.Tail{}, err
		}
		tail.Next = row.Next
		tail.Incarnation = row.Tail().Incarnation
		if req.Filter.Empty() {
			tail.Last = row.Next - 1 // numbers have no gaps
			tail.Found = true
		}
		if !tail.Found || tail.Last < tail.Next { // else it was appended during the search
			return tail, nil
		}
	}
}

// view reads a sequence's row, and calls read with its key. The first read of that is of
// the same state as the row. If there is no such sequence, the row is the zero value.
func (e *Events) view(ctx context.Context, name eventlog.Sequence, read func(r driver.Reader, key int64) error) (schema.SequenceRow, error) {
	cached := txn.Recall(e.rows, schema.LockSequence, schema.SequenceRow{Sequence: name})
	for {
		key, known := cached.Key()
		root := table.Find(schema.SequenceByName, schema.SequenceRow{Sequence: name})
		r := &readerWith{Reader: e.db, first: &root.Read}
		if known {
			if err := read(r, key); err != nil {
				return schema.SequenceRow{}, err
			}
		}
		if err := r.Read(ctx); err != nil {
			return schema.SequenceRow{}, err
		}
		found := root.Rows()
		if len(found) == 0 {
			return schema.SequenceRow{}, nil
		}
		cached = cached.Refresh(root.Found.Row(0)) // an append often follows
		if known && found[0].Key == key {
			return found[0], nil
		}
	}
}

// A readerWith adds a read to the first call.
type readerWith struct {
	driver.Reader
	first *driver.Read
}

// Read implements [driver.Reader].
func (r *readerWith) Read(ctx context.Context, reads ...*driver.Read) error {
	if r.first != nil {
		reads = append([]*driver.Read{r.first}, reads...)
		r.first = nil
	}
	if len(reads) == 0 {
		return nil
	}
	return r.Reader.Read(ctx, reads...)
}
