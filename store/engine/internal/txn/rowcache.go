package txn

import (
	"encoding/binary"
	"slices"
	"sync"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A CachedRow is a row that requests begin with: of an owner, a sequence or an event store.
type CachedRow struct {
	Query *driver.Query // that finds it
	Row   []any
}

// A RowCache has the rows that the process has seen last. They tell where to look for what
// belongs to them, and what a request can expect. They authorise nothing: every
// transaction reads them again, or checks that they are unchanged.
type RowCache struct {
	parent *RowCache // of the store, if this is a transaction's

	mu    sync.Mutex
	known map[cacheKey][]any // nil instead of a row: an optimistic write has failed, so read next time
}

// Child returns the cache of a caller's transaction. It finds the rows of r, and adds to them only in [RowCache.Publish].
func (r *RowCache) Child() *RowCache { return &RowCache{parent: r} }

// Publish gives the rows that a query has found to the parent. Call it after the child's transaction has committed.
func (r *RowCache) Publish(q *driver.Query) {
	along := lookUpKey(q).along
	r.mu.Lock()
	defer r.mu.Unlock()
	for at, row := range r.known {
		if at.along == along && row != nil {
			r.parent.Keep(CachedRow{q, row})
		}
	}
}

// maxCachedRows is how many a process remembers, with a few hundred bytes for each.
const maxCachedRows = 20_000

// A cacheKey is where a unique look-up finds its row.
type cacheKey struct {
	along  any // the index, or the table if it is the primary key
	values string
}

// lookUpKey returns the cache key of the values that a look-up gives, or of a row's columns.
func lookUpKey(q *driver.Query, values ...any) cacheKey {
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
		return cacheKey{q.Index, string(b)}
	}
	return cacheKey{q.Table, string(b)}
}

// rowKey returns the cache key of a whole row.
func rowKey(q *driver.Query, row []any) cacheKey {
	values := make([]any, 0, 8)
	for _, c := range q.Order() {
		values = append(values, row[c])
	}
	return lookUpKey(q, values...)
}

func (r *RowCache) get(at cacheKey) []any {
	r.mu.Lock()
	row := r.known[at]
	r.mu.Unlock()
	if row == nil && r.parent != nil {
		return r.parent.get(at)
	}
	return row
}

// Keep remembers rows that were committed.
func (r *RowCache) Keep(all ...CachedRow) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.known == nil || len(r.known) > maxCachedRows {
		r.known = map[cacheKey][]any{}
	}
	for _, one := range all {
		at := rowKey(one.Query, one.Row)
		if before, known := r.known[at]; known && before == nil {
			delete(r.known, at)
		} else {
			r.known[at] = one.Row
		}
	}
}

// failed says that an optimistic write has failed: another process works on the same rows.
func (r *RowCache) failed(same []cacheKey) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, at := range same {
		r.known[at] = nil
	}
}

// RecallKey returns the key of the row that a look-up has found last.
func RecallKey[R any](r *RowCache, q *table.Query[R], lookUp R) (key int64, ok bool) {
	if row := r.get(lookUpKey(&q.Query, table.LookUp(q, lookUp)...)); row != nil {
		return row[0].(int64), true
	}
	return 0, false
}

// Remember keeps the rows that a query has found.
func Remember[R any](r *RowCache, read *table.Read[R]) {
	for row := range slices.Chunk(read.Found.Values, len(read.Table.Columns)) {
		r.Keep(CachedRow{read.Query, row})
	}
}

// cachedQueries are those whose rows are cached after a write. They are compared by pointer. They return whole
// rows, and each table has a primary key of one column.
var cachedQueries = []*driver.Query{&schema.LockOwner.Query, &schema.LockSequence.Query, &schema.EventStoreByName.Query}

func isCached(q *driver.Query) bool { return slices.Contains(cachedQueries, q) }
