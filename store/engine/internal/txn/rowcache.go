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

// A CachedRow is a row for the [RowCache], with the query that finds it. Cached are the rows that requests start from:
// owners, sequences, event stores, observers and queues.
type CachedRow struct {
	Query *driver.Query
	Row   []any
}

// A RowCache holds rows as the process has seen them last. It saves round trips in two ways. The key in a cached row
// lets a request read the rows that belong to it without looking the key up first. And an optimistic write is decided
// on cached rows instead of a read.
//
// The cache authorises nothing: every transaction reads the rows again, or checks that they are unchanged.
//
// An optimistic write saves a round trip if its rows are current, and wastes one if they are not. Two rules keep it
// worth trying when several processes share a row:
//
//   - A read outside a transaction refreshes the row, because a write often follows: see [Recalled.Refresh].
//   - After an optimistic write has failed, writes read the row first. They become optimistic again when one of them
//     finds that the cached row was current. So processes that race for a row seldom guess.
type RowCache struct {
	parent *RowCache // the store's cache, if this one belongs to a user's transaction

	mu    sync.Mutex
	known map[cacheKey]cacheEntry
}

// A cacheEntry is a row, and how far optimistic writes can rely on it. The zero value stands for an unknown row.
type cacheEntry struct {
	row   []any // never modified, only replaced
	trust trust
}

// trust says whether the next write of a cached row may be optimistic.
type trust uint8

const (
	trusted     trust = iota // the next write can be optimistic
	guessFailed              // an optimistic write has failed, and its batch has not read the row yet
	doubted                  // writes read the row, until one finds that the cached row was current
)

// Child returns a cache for a user's transaction. It also finds the rows of r, but adds its own rows to r only in
// [RowCache.Publish].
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
	along  any // the index, or the table if it is the primary key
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

// get returns the entry of a key, from this cache or else from its parent. The entry is zero if neither has the row.
func (r *RowCache) get(at cacheKey) cacheEntry {
	r.mu.Lock()
	entry := r.known[at]
	r.mu.Unlock()
	if entry.row == nil && r.parent != nil {
		return r.parent.get(at)
	}
	return entry
}

// put stores a row without changing the entry's trust. It empties a full cache first. The caller holds r.mu.
func (r *RowCache) put(at cacheKey, row []any) {
	if r.known == nil || len(r.known) > maxCachedRows {
		r.known = map[cacheKey]cacheEntry{}
	}
	r.known[at] = cacheEntry{row: row, trust: r.known[at].trust}
}

// Keep adds rows to the cache. Pass the store's cache only rows that are committed.
func (r *RowCache) Keep(all ...CachedRow) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, one := range all {
		r.put(rowKey(one.Query, one.Row), one.Row)
	}
}

// distrust makes the next writes of these rows read first. Call it when an optimistic write has failed, because another
// process may be changing the same rows.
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

// updateTrust compares the cache with a row that a batch has just read. A doubted row is trusted again if the cached
// copy was current. row has only the columns that a guess compares.
func (r *RowCache) updateTrust(q *driver.Query, row []any) {
	at := rowKey(q, row)
	r.mu.Lock()
	defer r.mu.Unlock()
	entry := r.known[at]
	switch {
	case entry.trust == guessFailed: // also if the row is unchanged: a repeated id fails a guess, and more may follow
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

// Key returns the primary key of the recalled row, and false if the cache had no row.
func (c Recalled) Key() (key int64, ok bool) {
	if c.row == nil {
		return 0, false
	}
	return c.row[0].(int64), true
}

// Refresh caches the row that a read has found after the call of [Recall], and returns it as the recalled row.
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

// RecallOwner returns an owner's cached row, or the zero row. Don't use its queue entry, which relays change without
// updating the cache.
func RecallOwner(r *RowCache, id string) (schema.OwnerRow, Recalled) {
	cached := Recall(r, schema.LockOwner, schema.OwnerRow{ID: id})
	if cached.row == nil {
		return schema.OwnerRow{}, cached
	}
	found := driver.Rows{Width: len(cached.row), Values: cached.row}
	return table.Typed(schema.OwnerTable, driver.Read{Query: &schema.LockOwner.Query, Found: found}).Row(0), cached
}

// RememberLaterOwners caches each owner of a read whose position is ahead of the cached one. The read must have found
// whole rows, and need not have locked them.
func RememberLaterOwners(r *RowCache, read *table.Read[schema.OwnerRow]) {
	for i, owner := range read.Rows() {
		if known, cached := RecallOwner(r, owner.ID); known.Position < owner.Position {
			cached.Refresh(slices.Clone(read.Found.Row(i))) // a clone, so that the other rows can be freed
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
	brief  bool // reads wait only briefly for a lock: see [driver.Read]
	cached []CachedRow
	byKey  map[primaryKey]int // positions in cached

	// guessedFrom is the cache whose trust each read updates. It is nil unless an optimistic batcher reads instead of
	// guessing.
	guessedFrom *RowCache
	isLoose     bool // see [comparedColumns]
}

// A primaryKey identifies a row of a table whose key has one column.
type primaryKey struct {
	table *driver.Table
	key   any
}

// add collects a row, and replaces an earlier copy of it.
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

// written applies a write to the collected rows. An update of a row that was not collected is ignored.
func (t *trackingTx) written(q *driver.Query, w driver.Write) {
	for i := range w.Len() {
		given := w.Row(i)
		if w.Kind != driver.Update {
			t.add(q, given) // a cached row is never deleted by its key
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
