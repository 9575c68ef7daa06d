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

// A CachedRow is a row for the [RowCache], with the query that finds it. Only parent rows are cached, from which
// requests find their other rows: those of queues, stateful entities (owners), event stores, event sequences and their
// readers (observers).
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
	trusted     trust = iota // the next write may use the cached row instead of reading it
	guessFailed              // a write based on the cached row has failed, and its retry has not read the row yet
	doubted                  // writes read the row first, until one finds that the cached copy was current
)

// Child returns a row cache for a user's transaction. Look-ups in the child fall back to r, but the child's own rows,
// which may be uncommitted, reach r only through [RowCache.Publish].
func (r *RowCache) Child() *RowCache { return &RowCache{parent: r} }

// Publish copies the rows of one query from a transaction's cache to the store's. Call it after the transaction has
// committed.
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
	along  any // the unique index, or the table if the row is found by its primary key
	values string
}

// lookUpKey returns the cache key for values of a query's index columns.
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

// put caches a row, without changing whether writes may use it instead of reading. It empties a full cache first. The
// caller holds r.mu.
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

// updateTrust compares a cached row with the one just read from the database. If writes had stopped relying on the
// cached copy and it proves current, they may skip their read again. row has only the columns that such a conditional
// write compares.
func (r *RowCache) updateTrust(q *driver.Query, row []any) {
	at := rowKey(q, row)
	r.mu.Lock()
	defer r.mu.Unlock()
	entry := r.known[at]
	switch {
	// The first read after a failed optimistic write never restores trust, even if the row is unchanged: a duplicate id
	// also fails such a write, and more duplicates may follow.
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

// Refresh caches a row that was read from the database after the cache look-up c, and returns c with that row.
//
// The read held no lock. So if another goroutine has replaced the cached row meanwhile, that row stays: it can come
// from a later commit.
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

// RecallOwner returns the cached row of an owner (a stateful entity, such as an order), or the zero row. Don't use the
// row's columns that schedule outbox delivery, because outbox relays change them without updating the cache.
func RecallOwner(r *RowCache, id string) (schema.OwnerRow, Recalled) {
	cached := Recall(r, schema.LockOwner, schema.OwnerRow{ID: id})
	if cached.row == nil {
		return schema.OwnerRow{}, cached
	}
	found := driver.Rows{Width: len(cached.row), Values: cached.row}
	return table.Typed(schema.OwnerTable, driver.Read{Query: &schema.LockOwner.Query, Found: found}).Row(0), cached
}

// RememberLaterOwners caches each row of an owner (a stateful entity, such as an order) that a read has found, if the
// row is newer than the cached one by its Position. The read must have found whole rows, and need not have locked them.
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

	// guessedFrom is the cache that each read is compared with, to decide whether later writes may skip their read
	// again. It is nil unless the batcher is one that tries such optimistic writes.
	guessedFrom *RowCache
	isLoose     bool // optimistic writes ignore the columns that outbox relays change: see [comparedColumns]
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
				break // the cached queries of a table use the same index
			}
		}
	}
	return t.Tx.Write(ctx, writes...)
}

// written applies a write to the row copies that will be cached after the commit. An update of a row without such a
// copy is ignored.
func (t *trackingTx) written(q *driver.Query, w driver.Write) {
	for i := range w.Len() {
		given := w.Row(i)
		if w.Kind != driver.Update {
			t.add(q, given) // an insert or an upsert: rows of the cached tables are never deleted by key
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
