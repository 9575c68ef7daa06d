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

// A CachedRow is a row that requests begin with: of an owner, a sequence, an event store or an observer.
type CachedRow struct {
	Query *driver.Query // that finds it
	Row   []any
}

// A RowCache has the rows that the process has seen last. They tell where to look for what
// belongs to them, and what a request can expect. They authorise nothing: every
// transaction reads them again, or checks that they are unchanged.
//
// An optimistic write saves a round trip if its rows are current, and wastes one if they are not. Two rules keep it
// worth trying when several processes share a row:
//
//   - A read outside a transaction refreshes the row, because a write often follows: see [Recalled.Refresh].
//   - After an optimistic write has failed, writes read the row first. They become optimistic again when one of them
//     finds that the cached row was current. So processes that race for a row seldom guess.
type RowCache struct {
	parent *RowCache // of the store, if this is a transaction's

	mu    sync.Mutex
	known map[cacheKey]cacheEntry
}

// A cacheEntry is a row, and how far optimistic writes can rely on it. The zero value stands for an unknown row.
type cacheEntry struct {
	row   []any // is replaced, and never changed
	trust trust
}

type trust uint8

const (
	trusted     trust = iota // the next write can be optimistic
	guessFailed              // an optimistic write has failed, and its batch has not read the row yet
	doubted                  // writes read the row, until one finds that the cached row was current
)

// Child returns the cache of a caller's transaction. It finds the rows of r, and adds to them only in [RowCache.Publish].
func (r *RowCache) Child() *RowCache { return &RowCache{parent: r} }

// Publish gives the rows that a query has found to the parent. Call it after the child's transaction has committed.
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

func (r *RowCache) get(at cacheKey) cacheEntry {
	r.mu.Lock()
	entry := r.known[at]
	r.mu.Unlock()
	if entry.row == nil && r.parent != nil {
		return r.parent.get(at)
	}
	return entry
}

// put stores a row, and keeps the trust in it. The caller holds r.mu.
func (r *RowCache) put(at cacheKey, row []any) {
	if r.known == nil || len(r.known) > maxCachedRows {
		r.known = map[cacheKey]cacheEntry{}
	}
	r.known[at] = cacheEntry{row: row, trust: r.known[at].trust}
}

// Keep remembers rows that were committed.
func (r *RowCache) Keep(all ...CachedRow) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, one := range all {
		r.put(rowKey(one.Query, one.Row), one.Row)
	}
}

// noteFailedGuess says that an optimistic write has failed: another process may work on the same rows.
func (r *RowCache) noteFailedGuess(same []cacheKey) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, at := range same {
		if entry, isKnown := r.known[at]; isKnown {
			entry.trust = guessFailed
			r.known[at] = entry
		}
	}
}

// noteRead adjusts the trust in a row that a batch has read instead of guessing it. row has the compared columns.
func (r *RowCache) noteRead(q *driver.Query, row []any) {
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

// Recalled is what a [RowCache] had for a look-up at some moment.
type Recalled struct {
	cache *RowCache
	at    cacheKey
	row   []any // nil if it had nothing
}

// Recall returns the row that a look-up has found last.
func Recall[R any](r *RowCache, q *table.Query[R], lookUp R) Recalled {
	at := lookUpKey(&q.Query, table.LookUp(q, lookUp)...)
	return Recalled{cache: r, at: at, row: r.get(at).row}
}

// Key returns the row's key, if the cache had a row.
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

// RecallKey returns the key of the row that a look-up has found last.
func RecallKey[R any](r *RowCache, q *table.Query[R], lookUp R) (key int64, ok bool) {
	return Recall(r, q, lookUp).Key()
}

// RecallOwner returns an owner as the process has seen it last, or the zero row. Its queue entry means nothing.
func RecallOwner(r *RowCache, id string) (schema.OwnerRow, Recalled) {
	cached := Recall(r, schema.LockOwner, schema.OwnerRow{ID: id})
	if cached.row == nil {
		return schema.OwnerRow{}, cached
	}
	found := driver.Rows{Width: len(cached.row), Values: cached.row}
	return table.Typed(schema.OwnerTable, driver.Read{Query: &schema.LockOwner.Query, Found: found}).Row(0), cached
}

// RememberLaterOwners keeps those owners of a read that are further than the cached ones. The read must have found
// whole rows, and need not have locked them.
func RememberLaterOwners(r *RowCache, read *table.Read[schema.OwnerRow]) {
	for i, owner := range read.Rows() {
		if known, cached := RecallOwner(r, owner.ID); known.Position < owner.Position {
			cached.Refresh(slices.Clone(read.Found.Row(i))) // a clone, so that the other rows can be freed
		}
	}
}

// Remember keeps the rows that a query has found.
func Remember[R any](r *RowCache, read *table.Read[R]) {
	for row := range slices.Chunk(read.Found.Values, len(read.Table.Columns)) {
		r.Keep(CachedRow{read.Query, row})
	}
}

// cachedQueries are those whose rows are cached after a write. They are compared by pointer. They return whole
// rows, and each table has a primary key of one column.
var cachedQueries = []*driver.Query{
	&schema.LockOwner.Query, &schema.LockSequence.Query, &schema.SequenceByName.Query, &schema.EventStoreByName.Query,
	&schema.LockObserver.Query,
}

func isCached(q *driver.Query) bool { return slices.Contains(cachedQueries, q) }

// A trackingTx collects the rows for the [RowCache] that a transaction reads, as its writes leave them.
type trackingTx struct {
	driver.Tx
	brief  bool // see [driver.Read]
	cached []CachedRow
	byKey  map[primaryKey]int // positions in cached

	guessedFrom *RowCache // learns whether its rows were current; nil unless the batch reads instead of guessing
	isLoose     bool      // see [comparedColumns]
}

type primaryKey struct {
	table *driver.Table
	key   any
}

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
				t.guessedFrom.noteRead(r.Query, r.Found.Row(i)[:comparedColumns(r.Query, t.isLoose)])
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
