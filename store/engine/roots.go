package engine

import (
	"context"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/store/driver"
)

// A root is a row that requests begin with: of an owner, a sequence or an event store.
type root struct {
	query *driver.Query // that finds it
	row   []any
}

// roots are those that the process has seen last. They tell where to look for what
// belongs to them, and what a request can expect. They authorise nothing: every
// transaction reads them again, or checks that they are unchanged.
type roots struct {
	shared *roots // of the store, if this is a transaction's

	mu    sync.Mutex
	known map[place][]any // nil instead of a row: a guess has failed, so don't guess next time
}

// child returns the cache of a caller's transaction. It finds the rows of r, and never adds to them.
func (r *roots) child() *roots { return &roots{shared: r} }

// maxRoots is how many a process remembers, with a few hundred bytes for each.
const maxRoots = 20_000

// A place is where a unique look-up finds its row.
type place struct {
	along  any // the index, or the table if it is the primary key
	values string
}

// placeOf returns the place of the values that a look-up gives, or of a row's columns.
func placeOf(q *driver.Query, values ...any) place {
	b := make([]byte, 0, 64)
	for _, v := range values {
		switch v := v.(type) {
		case int64:
			b = binary.BigEndian.AppendUint64(b, uint64(v))
		case string:
			b = append(binary.AppendUvarint(b, uint64(len(v))), v...)
		case []byte:
			b = append(binary.AppendUvarint(b, uint64(len(v))), v...)
		}
	}
	if q.Index != nil {
		return place{q.Index, string(b)}
	}
	return place{q.Table, string(b)}
}

// placeIn returns the place of a whole row.
func placeIn(q *driver.Query, row []any) place {
	values := make([]any, 0, 8)
	for _, c := range q.Order() {
		values = append(values, row[c])
	}
	return placeOf(q, values...)
}

func (r *roots) get(at place) []any {
	r.mu.Lock()
	row := r.known[at]
	r.mu.Unlock()
	if row == nil && r.shared != nil {
		return r.shared.get(at)
	}
	return row
}

// keep remembers rows that were committed.
func (r *roots) keep(all ...root) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.known == nil || len(r.known) > maxRoots {
		r.known = map[place][]any{}
	}
	for _, one := range all {
		at := placeIn(one.query, one.row)
		if before, known := r.known[at]; known && before == nil {
			delete(r.known, at)
		} else {
			r.known[at] = one.row
		}
	}
}

// failed says that a guess has failed: another process works on the same rows.
func (r *roots) failed(same []place) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, at := range same {
		r.known[at] = nil
	}
}

// recallKey returns the key of the row that a look-up has found last.
func recallKey[R any](r *roots, q *query[R], lookUp R) (key int64, ok bool) {
	if row := r.get(placeOf(&q.Query, q.lookUp(lookUp)...)); row != nil {
		return row[0].(int64), true
	}
	return 0, false
}

// remember keeps the rows that a query for roots has found.
func remember[R any](r *roots, read *reading[R]) {
	for row := range slices.Chunk(read.Found.Values, len(read.Table.Columns)) {
		r.keep(root{read.Query, row})
	}
}

// rootQueries are the queries for roots of transactions that write. They return whole
// rows, and each table has a primary key of one column.
var rootQueries = []*driver.Query{&lockOwner.Query, &lockSequence.Query, &eventStoreByName.Query}

func isRoot(q *driver.Query) bool { return slices.Contains(rootQueries, q) }

// A noted transaction notes the roots that it reads, as its writes leave them.
type noted struct {
	driver.Tx
	brief bool // see [driver.Read]
	roots []root
	byKey map[rootKey]int // positions in roots
}

type rootKey struct {
	table *driver.Table
	key   any
}

func (n *noted) add(q *driver.Query, row []any) {
	key := rootKey{q.Table, row[0]}
	if i, ok := n.byKey[key]; ok {
		n.roots[i].row = row
		return
	}
	put(&n.byKey, key, len(n.roots))
	n.roots = append(n.roots, root{q, row})
}

func (n *noted) Read(ctx context.Context, reads ...*driver.Read) error {
	for _, r := range reads {
		r.Brief = n.brief
	}
	if err := n.Tx.Read(ctx, reads...); err != nil {
		return err
	}
	for _, r := range reads {
		for i := 0; isRoot(r.Query) && i < r.Found.Len(); i++ {
			n.add(r.Query, r.Found.Row(i))
		}
	}
	return nil
}

func (n *noted) Write(ctx context.Context, writes ...driver.Write) error {
	for _, w := range writes {
		for _, q := range rootQueries {
			if q.Table == w.Table {
				n.written(q, w)
			}
		}
	}
	return n.Tx.Write(ctx, writes...)
}

func (n *noted) written(q *driver.Query, w driver.Write) {
	for i := range w.Len() {
		given := w.Row(i)
		if w.Kind != driver.Update {
			n.add(q, given) // a root is never deleted by its key
			continue
		}
		if at, ok := n.byKey[rootKey{w.Table, given[0]}]; ok {
			row := slices.Clone(n.roots[at].row)
			for j, c := range w.Set {
				row[c] = given[w.Table.Key+j]
			}
			n.roots[at].row = row
		}
	}
}

// A guess is a transaction that reads nothing. It takes roots for what they were, and
// assumes that no other record exists yet that a request asks for. [driver.Guesser]
// carries out what is written if all of that is true.
type guess struct {
	driver.Tx // for the time and for notices
	known     *roots
	same      []driver.Same
	roots     []place
	absent    map[place]*driver.Query
	writes    []driver.Write
}

var errNoGuess = errors.New("engine: the request must read")

func (g *guess) Read(_ context.Context, reads ...*driver.Read) error {
	for _, r := range reads {
		r.Found = driver.Rows{Width: len(r.Shown())}
		same := driver.Same{Table: r.Table, Lock: r.Lock, Rows: driver.Rows{Width: len(r.Table.Columns)}}
		for i := range r.LookUps.Len() {
			at := placeOf(r.Query, r.LookUps.Row(i)...)
			switch {
			case isRoot(r.Query):
				row := g.known.get(at)
				if row == nil {
					return errNoGuess
				}
				g.roots = append(g.roots, at)
				copy(r.Add(), row)
			case !r.Single() || len(g.writes) > 0:
				return errNoGuess
			default:
				put(&g.absent, at, r.Query)
			}
		}
		if same.Values = r.Found.Values; same.Len() > 0 {
			g.same = append(g.same, same)
		}
	}
	return nil
}

func (g *guess) Write(_ context.Context, writes ...driver.Write) error {
	g.writes = slices.Grow(g.writes, len(writes))
	for _, w := range writes {
		if w.Len() > 0 {
			g.writes = append(g.writes, w)
		}
	}
	return nil
}

func (g *guess) DeleteAll(context.Context, *driver.Table, ...any) (int, error) {
	return 0, errNoGuess
}

func (g *guess) Reserve(context.Context, string) error { return errNoGuess }

// checked reports whether every record that was taken for absent is inserted, so that the
// database would refuse it if it exists.
func (g *guess) checked() bool {
	queries := map[*driver.Query]bool{}
	for _, q := range g.absent {
		queries[q] = true
	}
	for _, w := range g.writes {
		if w.Kind != driver.Insert {
			continue
		}
		for q := range queries {
			for i := 0; q.Table == w.Table && i < w.Len(); i++ {
				delete(g.absent, placeIn(q, w.Row(i)))
			}
		}
	}
	return len(g.absent) == 0
}

// newKey returns the key of a new owner, sequence or observer. Keys that are made one
// after another are neighbours in the tables. It is almost certain that a key is new; if
// not, the insertion fails.
func newKey(now time.Time) int64 {
	return (now.Unix()-firstKeys)&(1<<31-1)<<32 | int64(rand.Uint32())
}

var firstKeys = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).Unix()
