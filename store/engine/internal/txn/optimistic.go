package txn

import (
	"context"
	"errors"
	"slices"

	"github.com/countersign/countersign/store/driver"
)

// A optimisticTx is a transaction that reads nothing. It takes roots for what they were, and
// assumes that no other record exists yet that a request asks for. [driver.Guesser]
// carries out what is written if all of that is true.
type optimisticTx struct {
	driver.Tx // for the time and for notices
	known     *RowCache
	same      []driver.Same
	roots     []cacheKey
	absent    map[cacheKey]*driver.Query
	writes    []driver.Write
}

var errMustRead = errors.New("engine: the request must read")

func (g *optimisticTx) Read(_ context.Context, reads ...*driver.Read) error {
	for _, r := range reads {
		r.Found = driver.Rows{Width: len(r.Shown())}
		same := driver.Same{Table: r.Table, Lock: r.Lock, Rows: driver.Rows{Width: len(r.Table.Columns)}}
		for i := range r.LookUps.Len() {
			at := lookUpKey(r.Query, r.LookUps.Row(i)...)
			switch {
			case isCached(r.Query):
				row := g.known.get(at)
				if row == nil {
					return errMustRead
				}
				g.roots = append(g.roots, at)
				copy(r.Add(), row)
			case !r.Single() || len(g.writes) > 0:
				return errMustRead
			default:
				Put(&g.absent, at, r.Query)
			}
		}
		if same.Values = r.Found.Values; same.Len() > 0 {
			g.same = append(g.same, same)
		}
	}
	return nil
}

func (g *optimisticTx) Write(_ context.Context, writes ...driver.Write) error {
	g.writes = slices.Grow(g.writes, len(writes))
	for _, w := range writes {
		if w.Len() > 0 {
			g.writes = append(g.writes, w)
		}
	}
	return nil
}

func (g *optimisticTx) DeleteAll(context.Context, *driver.Table, ...any) (int, error) {
	return 0, errMustRead
}

func (g *optimisticTx) Reserve(context.Context, string) error { return errMustRead }

// checked reports whether every record that was taken for absent is inserted, so that the
// database would refuse it if it exists.
func (g *optimisticTx) checked() bool {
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
				delete(g.absent, rowKey(q, w.Row(i)))
			}
		}
	}
	return len(g.absent) == 0
}
