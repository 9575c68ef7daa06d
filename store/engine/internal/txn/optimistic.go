package txn

import (
	"context"
	"errors"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// An optimisticTx is a transaction that reads nothing. It assumes that cached rows are unchanged, and that no other row exists yet
// that a request asks for. A [driver.Guesser] makes its writes on the condition that all of this is true.
type optimisticTx struct {
	driver.Tx // for the time and for notices
	known     *RowCache
	isLoose   bool // see [driver.LooseGuesser]

	same   []driver.Same              // the cached rows that Read has returned; the database must confirm them
	cached []cacheKey                 // where the cache has those rows
	absent map[cacheKey]*driver.Query // the look-ups that Read has answered with no row
	writes []driver.Write             // none is empty, and none was sent yet
}

var errMustRead = errors.New("engine: the request must read")

// comparedColumns returns how many of the first columns of a cached row a guess depends on.
//
// A loose guess leaves out the queue entry of an owner, which relays change between any two commits. The batch sees an
// empty entry, so it queues the owner for any new effect. The driver carries that out only if the stored entry has no
// kind, and keeps the end of a lease or a delay. That is what the batch would have decided after a read, and it happens
// under the row's lock: a settlement either comes later and finds the effect, or has already emptied the entry.
func comparedColumns(q *driver.Query, isLoose bool) int {
	if isLoose && q == &schema.LockOwner.Query {
		return schema.QueueEntryStart
	}
	return len(q.Table.Columns)
}

func (o *optimisticTx) Read(_ context.Context, reads ...*driver.Read) error {
	for _, r := range reads {
		r.Found = driver.Rows{Width: len(r.Shown())}
		same := driver.Same{Table: r.Table, Lock: r.Lock, Rows: driver.Rows{Width: len(r.Table.Columns)}}
		compared := comparedColumns(r.Query, o.isLoose)
		if compared < same.Width {
			same.Compared = compared
		}
		for i := range r.LookUps.Len() {
			at := lookUpKey(r.Query, r.LookUps.Row(i)...)
			switch {
			case isCached(r.Query):
				entry := o.known.get(at)
				if entry.row == nil || entry.trust != trusted {
					return errMustRead
				}
				o.cached = append(o.cached, at)
				copy(r.Add(), entry.row[:compared])
			case !r.Single() || len(o.writes) > 0: // no insert confirms an empty range, and a read must see earlier writes
				return errMustRead
			default:
				Put(&o.absent, at, r.Query)
			}
		}
		same.Values = r.Found.Values
		if same.Len() > 0 {
			o.same = append(o.same, same)
		}
	}
	return nil
}

func (o *optimisticTx) Write(_ context.Context, writes ...driver.Write) error {
	o.writes = slices.Grow(o.writes, len(writes))
	for _, w := range writes {
		if w.Len() > 0 {
			o.writes = append(o.writes, w)
		}
	}
	return nil
}

func (o *optimisticTx) DeleteAll(context.Context, *driver.Table, ...any) (int, error) {
	return 0, errMustRead
}

func (o *optimisticTx) Reserve(context.Context, string) error { return errMustRead }

// insertsAllAbsent reports whether every record that was taken for absent is inserted, so that the
// database would refuse it if it exists.
func (o *optimisticTx) insertsAllAbsent() bool {
	queries := map[*driver.Query]bool{}
	for _, q := range o.absent {
		queries[q] = true
	}
	for _, w := range o.writes {
		if w.Kind != driver.Insert {
			continue
		}
		for q := range queries {
			for i := 0; q.Table == w.Table && i < w.Len(); i++ {
				delete(o.absent, rowKey(q, w.Row(i)))
			}
		}
	}
	return len(o.absent) == 0
}
