package events

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/feedheads"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/store"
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

const noEvent = "eventlog: no further event has come"

// AwaitEvents implements [eventlog.Store].
func (e *Events) AwaitEvents(ctx context.Context, req eventlog.AwaitEvents) error {
	if err := e.check(ctx, req.Check()); err != nil {
		return runner.StillPending(ctx, noEvent, err)
	}
	req.Sequence = req.Sequence.Named()
	wait := runner.Wait{Pending: noEvent}
	for {
		if done, err := e.awaitOnce(ctx, req, &wait); done || err != nil {
			return runner.ExplainWaitInTx(err)
		}
	}
}

// awaitOnce checks whether the events exist. If not, it waits until it is woken or must
// poll again.
func (e *Events) awaitOnce(ctx context.Context, req eventlog.AwaitEvents, wait *runner.Wait) (done bool, err error) {
	woken, leave := e.shared.Signals.Listen(notice(req.Sequence))
	defer leave()
	var pause time.Duration
	err = wait.Look(ctx, func() (err error) {
		done, pause, err = e.lookForEvents(ctx, req)
		return err
	})
	if done || err != nil {
		return done, err
	}
	due, stopTimer := timer.Start(pause)
	defer stopTimer()
	select {
	case <-woken:
	case <-due:
	case <-ctx.Done():
	}
	return false, runner.StillPending(ctx, noEvent, store.CheckContext(ctx))
}

// lookForEvents reports whether the events exist, and otherwise when to look again.
func (e *Events) lookForEvents(ctx context.Context, req eventlog.AwaitEvents) (exist bool, pause time.Duration, err error) {
	var tail eventlog.Tail
	var look feedLook
	if req.Sequence == Feed {
		look, err = e.lookForWait(ctx, req)
		tail = look.sequence.Tail()
	} else {
		tail, err = e.ReadTail(ctx, eventlog.ReadTail{Sequence: req.Sequence})
	}
	if err == nil {
		err = eventrules.CheckNumber(req.Sequence, req.From, req.Incarnation, tail)
	}
	if err != nil || tail.Next > req.From {
		return err == nil, 0, err
	}
	pause, err = e.db.Watch(ctx, e.shared.Heard)
	return false, look.shorten(pause), err
}

// wake wakes the callers that wait for events of the sequence.
func (e *Events) wake(s eventlog.Sequence) {
	if e != nil {
		e.shared.Signals.Wake(notice(s.Named()))
	}
}

// notice names a sequence to those who wait for its events, in this process and in others.
func notice(s eventlog.Sequence) string {
	return strings.Join([]string{s.Namespace.EventStore, s.Namespace.Name, s.Name}, "\x1f")
}
