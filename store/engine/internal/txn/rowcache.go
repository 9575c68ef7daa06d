package txn

import (
	"context"
	"encoding/binary"
	"reflect"
	"slices"
	"sync"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A CachedRow is a database row to put in the [RowCache], together with the query that finds it.
//
// Only parent rows are cached, such as a queue's row. A request needs the parent's key to find the child rows, such as
// the queue's jobs. The other cached rows are those of stateful entities, event stores, event sequences and event
// readers.
type CachedRow struct {
	Query *driver.Query
	Row   []any
}

// A RowCache holds database rows as the process has last seen them. It saves round trips in two ways. A cached parent
// row, such as a queue's, gives a request the key with which to read the child rows. And an optimistic write skips its
// read: it uses cached rows, and succeeds only if they are still current.
//
// No write relies on the cache alone: every transaction reads the rows again, or checks that they are unchanged.
//
// An optimistic write saves a round trip if its rows are current, and wastes one if they are not. Two rules keep it
// worth trying when several processes share a row:
//
//   - A read outside a transaction refreshes the row, because a write often follows: see [Recalled.Refresh].
//   - After an optimistic write has failed, writes read the row first. They become optimistic again when one of them
//     finds that the cached row was current. So processes that race for a row seldom write optimistically.
type RowCache struct {
	parent *RowCache // the store's cache, if this one belongs to a user's transaction

	mu    sync.Mutex
	known map[cacheKey]cacheEntry
}

// A cacheEntry is a cached row, and whether the next write may use it instead of reading the database. The zero value
// stands for a row that is not cached.
type cacheEntry struct {
	row   []any // the column values; the slice is never modified, only replaced
	trust trust
}

// trust says whether the next write of a cached row may be optimistic: based on the cached copy, without a read.
type trust uint8

const (
	trusted trust = iota // the next write may use the cached row instead of reading it
	// guessFailed means that a write has just failed which used the cached row instead of reading it. The next write
	// must read the row. That read changes the state to doubted.
	guessFailed
	// doubted means that writes must read the row instead of using the cached copy. It lasts until such a read matches
	// the cached copy.
	doubted
)

// Child returns a row cache for a user's transaction. Look-ups in the child fall back to r, but the child's own rows,
// which may be uncommitted, reach r only through [RowCache.Publish].
func (r *RowCache) Child() *RowCache { return &RowCache{parent: r} }

// Publish copies rows from a user's transaction's cache, r, to the cache that the whole store shares. Call it after the
// transaction has committed. Only rows that the query q can look up are copied.
func (r *RowCache) Publish(q *driver.Query) {
	along := lookUpKey(q).along
	r.mu.Lock()
	defer r.mu.Unlock()
	for at, entry := range r.known {
		if at.along == along {
			r.parent.Keep(CachedRow{q, entry.row})
		}
	}
}

// maxCachedRows is the size at which a [RowCache] is emptied. Each row takes a few hundred bytes.
const maxCachedRows = 20_000

// A cacheKey identifies a cached row by a unique index and the row's values in that index.
type cacheKey struct {
	// along is the unique index that values refers to. For a look-up by primary key, it is the table instead.
	along  any
	values string
}

// lookUpKey returns the cache key of the row that q finds for the given values of its index columns.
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

// rowKey returns the key under which a row is cached: its values in the columns of q's index. row must have the table's
// columns in their declared order.
func rowKey(q *driver.Query, row []any) cacheKey {
	values := make([]any, 0, 8)
	for _, c := range q.Order() {
		values = append(values, row[c])
	}
	return lookUpKey(q, values...)
}

// get returns the cached row for a key, from this cache or else from its parent. The entry is zero if neither has the
// row.
func (r *RowCache) get(at cacheKey) cacheEntry {
	r.mu.Lock()
	entry := r.known[at]
	r.mu.Unlock()
	if entry.row == nil && r.parent != nil {
		return r.parent.get(at)
	}
	return entry
}

// put stores a row in the cache. If writes were told not to rely on the row's old copy, that also holds for the new
// one. If the cache is full, put empties it first. The caller must hold r.mu.
func (r *RowCache) put(at cacheKey, row []any) {
	if r.known == nil || len(r.known) > maxCachedRows {
		r.known = map[cacheKey]cacheEntry{}
	}
	r.known[at] = cacheEntry{row: row, trust: r.known[at].trust}
}

// Keep adds rows to the cache. If r is the store's cache and not a transaction's, pass only committed rows.
func (r *RowCache) Keep(all ...CachedRow) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, one := range all {
		r.put(rowKey(one.Query, one.Row), one.Row)
	}
}

// distrust makes the next writes of these rows read the database instead of using the cache. Call it when a write based
// on the cached copies has failed, because another process may be changing the same rows.
func (r *RowCache) distrust(same []cacheKey) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, at := range same {
		if entry, isKnown := r.known[at]; isKnown {
			entry.trust = guessFailed
			r.known[at] = entry
		}
	}
}

// updateTrust checks whether a cached row has become reliable again. After a write based on the cached copy has failed,
// writes read the row from the database first. They may skip that read again once it has matched the cached copy. row
// is the result of such a read, with only the columns to compare.
func (r *RowCache) updateTrust(q *driver.Query, row []any) {
	at := rowKey(q, row)
	r.mu.Lock()
	defer r.mu.Unlock()
	entry := r.known[at]
	switch {
	// This is the first read since a write based on the cached row failed. Don't trust the cache yet, even if the row
	// is unchanged. The write may have failed on a duplicate id, and more duplicates may follow.
	case entry.trust == guessFailed:
		entry.trust = doubted
	case entry.trust == doubted && reflect.DeepEqual(entry.row[:len(row)], row):
		entry.trust = trusted
	default:
		return
	}
	r.known[at] = entry
}

// Recalled is the result of one look-up in a [RowCache]: the row that it held at that moment, if any.
type Recalled struct {
	cache *RowCache
	at    cacheKey
	row   []any // nil if the cache had no row
}

// Recall looks a row up in the cache. It never reads the database.
func Recall[R any](r *RowCache, q *table.Query[R], lookUp R) Recalled {
	at := lookUpKey(&q.Query, table.LookUp(q, lookUp)...)
	return Recalled{cache: r, at: at, row: r.get(at).row}
}

// Key returns the primary key of the row that was found in the cache, and false if the cache had no row.
func (c Recalled) Key() (key int64, ok bool) {
	if c.row == nil {
		return 0, false
	}
	return c.row[0].(int64), true
}

// Refresh stores a freshly read row in the cache, in place of the row that the cache look-up c has found. It returns c
// with the new row.
//
// If another goroutine has updated the cache entry since that look-up, the entry is left alone. The read took no lock,
// so the other goroutine's row may be newer.
func (c Recalled) Refresh(row []any) Recalled {
	c.cache.mu.Lock()
	defer c.cache.mu.Unlock()
	current := c.cache.known[c.at].row
	if current == nil || c.row != nil && &current[0] == &c.row[0] {
		c.cache.put(c.at, row)
	}
	c.row = row
	return c
}

// RecallKey returns the primary key of a cached row, and false if the row is not cached. The key can be outdated, so
// the transaction that uses it must check it.
func RecallKey[R any](r *RowCache, q *table.Query[R], lookUp R) (key int64, ok bool) {
	return Recall(r, q, lookUp).Key()
}

// RecallOwner returns the cached row of a stateful entity, such as an order. It returns the zero row if none is cached.
//
// Don't use the row's columns that schedule outbox messages. Message delivery changes them without updating the cache,
// so they can be stale.
func RecallOwner(r *RowCache, id string) (schema.OwnerRow, Recalled) {
	cached := Recall(r, schema.LockOwner, schema.OwnerRow{ID: id})
	if cached.row == nil {
		return schema.OwnerRow{}, cached
	}
	found := driver.Rows{Width: len(cached.row), Values: cached.row}
	return table.Typed(schema.OwnerTable, driver.Read{Query: &schema.LockOwner.Query, Found: found}).Row(0), cached
}

// RememberLaterOwners caches the rows of stateful entities, such as orders, that a read has found. It skips a row
// unless it is newer than the cached copy, judged by its Position. The read must select all columns, and need not lock
// the rows.
func RememberLaterOwners(r *RowCache, read *table.Read[schema.OwnerRow]) {
	for i, owner := range read.Rows() {
		if known, cached := RecallOwner(r, owner.ID); known.Position < owner.Position {
			cached.Refresh(slices.Clone(read.Found.Row(i))) // clone the row, so that the read's other rows can be freed
		}
	}
}

// Remember caches all rows that a read has found. They must be whole rows.
func Remember[R any](r *RowCache, read *table.Read[R]) {
	for row := range slices.Chunk(read.Found.Values, len(read.Table.Columns)) {
		r.Keep(CachedRow{read.Query, row})
	}
}

// cachedQueries are the queries whose rows a batch caches after its commit. They are compared by pointer. Each returns
// whole rows of a table whose primary key has one column.
var cachedQueries = []*driver.Query{
	&schema.LockOwner.Query, &schema.LockSequence.Query, &schema.SequenceByName.Query, &schema.EventStoreByName.Query,
	&schema.LockObserver.Query,
}

func isCached(q *driver.Query) bool { return slices.Contains(cachedQueries, q) }

// A trackingTx wraps a batch's transaction to collect rows for the [RowCache]. It keeps what the [cachedQueries] find,
// and applies the transaction's writes to these copies.
type trackingTx struct {
	driver.Tx
	brief  bool // reads wait only a moment for a row lock, because other requests wait for this transaction
	cached []CachedRow
	byKey  map[primaryKey]int // the index in cached of each collected row

	// guessedFrom is the row cache that optimistic writes use instead of reading the database. This transaction
	// compares the rows that it reads with that cache, to learn whether their cached copies are reliable. It is nil if
	// optimistic writes are off.
	guessedFrom *RowCache
	// isLoose says to ignore some columns when a cached row is compared with the stored one. They are the columns that
	// the delivery of outbox messages changes: see [comparedColumns].
	isLoose bool
}

// A primaryKey identifies a row of a table whose key has one column.
type primaryKey struct {
	table *driver.Table
	key   any
}

// add collects a row to be cached after the commit, and replaces an earlier copy of that row.
func (t *trackingTx) add(q *driver.Query, row []any) {
	key := primaryKey{q.Table, row[0]}
	if i, ok := t.byKey[key]; ok {
		t.cached[i].Row = row
		return
	}
	Put(&t.byKey, key, len(t.cached))
	t.cached = append(t.cached, CachedRow{q, row})
}

func (t *trackingTx) Read(ctx context.Context, reads ...*driver.Read) error {
	for _, r := range reads {
		r.Brief = t.brief
	}
	if err := t.Tx.Read(ctx, reads...); err != nil {
		return err
	}
	for _, r := range reads {
		for i := 0; isCached(r.Query) && i < r.Found.Len(); i++ {
			t.add(r.Query, r.Found.Row(i))
			if t.guessedFrom != nil {
				t.guessedFrom.updateTrust(r.Query, r.Found.Row(i)[:comparedColumns(r.Query, t.isLoose)])
			}
		}
	}
	return nil
}

func (t *trackingTx) Write(ctx context.Context, writes ...driver.Write) error {
	for _, w := range writes {
		for _, q := range cachedQueries {
			if q.Table == w.Table {
				t.written(q, w)
				// Stop at the first query for this table. Its other queries share the same cache entries, so the write
				// must not be applied again.
				break
			}
		}
	}
	return t.Tx.Write(ctx, writes...)
}

// written updates the transaction's in-memory copies of rows to reflect the write w. The copies go into the cache after
// the commit. An insert adds a copy. An update of a row that has no copy is ignored.
func (t *trackingTx) written(q *driver.Query, w driver.Write) {
	for i := range w.Len() {
		given := w.Row(i)
		if w.Kind != driver.Update {
			// The write is an insert or an upsert, so it has the whole row. It can't be a delete, because rows of the
			// cached tables are never deleted by key.
			t.add(q, given)
			continue
		}
		if at, ok := t.byKey[primaryKey{w.Table, given[0]}]; ok {
			row := slices.Clone(t.cached[at].Row)
			for j, c := range w.Set {
				row[c] = given[w.Table.Key+j]
			}
			t.cached[at].Row = row
		}
	}
}
