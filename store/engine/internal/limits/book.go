package limits

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A Book caches what one search or one transaction has read of the named limits of an event store, so that it reads
// each row once. It is not safe for concurrent use.
//
// A reader calls ReadLimits and ReadKeys, and then asks each [Use] how many jobs it allows. A claim calls FindTriggers,
// ApplyTriggers and Lock instead of ReadLimits, and goes on with Take and Write: see take.go.
type Book struct {
	eventStore string
	hints      *Hints // nil if the book uses no hints

	// isBrief and isEager set Brief and Eager in the book's reads of limits: see [driver.Read].
	isBrief, isEager bool

	names  map[string][]string // the limit names of each kind that was read
	limits map[string]schema.LimitRow
	uses   map[Key]*Use

	// isLocked reports that the transaction has locked all rows in limits.
	isLocked bool
	// voidable has the locked jobs whose leases have expired. Write voids such a lease if another job has taken its
	// slot.
	voidable map[jobqueue.JobKey]schema.OccurrenceRow
}

// NewBook returns an empty book for the named limits of an event store.
func NewBook(eventStore string) *Book {
	return &Book{eventStore: eventStore, names: map[string][]string{}, limits: map[string]schema.LimitRow{}, uses: map[Key]*Use{}}
}

// NewBookWith returns an empty book that uses h to guess which limits to read, and updates h with what it finds.
func NewBookWith(h *Hints, eventStore string) *Book {
	b := NewBook(eventStore)
	b.hints = h
	return b
}

// FindTriggers returns the read that tells which named limits the given kinds have. It leaves out the kinds that the
// book has already asked for. Run the read, and pass it to ApplyTriggers.
func (b *Book) FindTriggers(triggers []string) *table.Read[schema.LimitedTriggerRow] {
	read := table.Find(TriggerByName)
	for _, trigger := range triggers {
		kind := KindOf(trigger)
		if _, isAsked := b.names[kind]; !isAsked {
			b.names[kind] = nil
			read.Add(schema.LimitedTriggerRow{EventStore: b.eventStore, Trigger: kind})
		}
	}
	return read
}

// ApplyTriggers stores the result of the read from FindTriggers in the book and its hints. It reports whether the hints
// had other limits for these kinds.
func (b *Book) ApplyTriggers(read *table.Read[schema.LimitedTriggerRow]) (isNews bool) {
	for row := range read.Each {
		b.names[row.Trigger] = row.Limits
	}
	return b.hints.updateKinds(b.eventStore, b.names)
}

// ReadLimits reads the named limits of the given kinds, without locks. It takes one round trip if the hints are right,
// and otherwise two.
func (b *Book) ReadLimits(ctx context.Context, db driver.Reader, triggers []string) error {
	kinds := b.FindTriggers(triggers)
	if kinds.LookUps.Len() == 0 {
		return nil
	}
	var expected []string
	for _, trigger := range triggers {
		expected = append(expected, b.hints.Of(b.eventStore).names[KindOf(trigger)]...)
	}
	if err := b.readLimits(ctx, db, LimitByName, expected, nil, &kinds.Read); err != nil {
		return err
	}
	b.ApplyTriggers(kinds)
	return b.readLimits(ctx, db, LimitByName, b.allNames(), nil)
}

// Lock locks and reads the named limits of the kinds that ApplyTriggers has stored. With ifFree, it skips limits that
// another transaction has locked: see HasAllOf. The same round trip reads the keys that each kind's jobs are likely to
// need, which keysOf returns.
func (b *Book) Lock(ctx context.Context, tx driver.Tx, ifFree bool, keysOf func(kind string) []string) error {
	return b.findLocks(b.names, ifFree, keysOf).carryOut(ctx, tx)
}

// FindExpected returns the reads of [Book.Lock] for the limits that the hints expect. So they can run in the same round
// trip as the read from FindTriggers.
func (b *Book) FindExpected(ifFree bool, keysOf func(kind string) []string) Pending {
	expected := map[string][]string{}
	for kind := range b.names {
		expected[kind] = b.hints.Of(b.eventStore).names[kind]
	}
	return b.findLocks(expected, ifFree, keysOf)
}

func (b *Book) findLocks(byKind map[string][]string, ifFree bool, keysOf func(kind string) []string) Pending {
	var likely []Key
	for kind, names := range byKind {
		for _, name := range names {
			if _, isLocked := b.limits[name]; isLocked || !b.hints.Of(b.eventStore).isPerKey[name] {
				continue
			}
			for _, key := range keysOf(kind) {
				likely = append(likely, Key{name, key})
			}
		}
	}
	lock := LockLimit
	if ifFree {
		lock = lockLimitIfFree
	}
	b.isLocked = true
	return b.findLimits(lock, slices.Concat(slices.Collect(maps.Values(byKind))...), likely)
}

func (b *Book) allNames() []string { return slices.Concat(slices.Collect(maps.Values(b.names))...) }

// Pending has reads of limits and keys that the caller runs together with its own, and then passes to the book with
// Apply. The zero value has none.
type Pending struct {
	book   *Book
	limits *table.Read[schema.LimitRow]
	keys   []Key
	found  *table.Read[schema.LimitKeyRow]
}

// findLimits returns the reads for the named limits that the book lacks. They also fetch the given keys, and the only
// key of each limit that is not per key.
func (b *Book) findLimits(q *table.Query[schema.LimitRow], names []string, keys []Key) Pending {
	limits := table.Find(q)
	limits.Brief = b.isBrief
	limits.Eager = b.isEager
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		if _, isRead := b.limits[name]; isRead {
			continue
		}
		limits.Add(limitNamed(b.eventStore, name))
		if !b.hints.Of(b.eventStore).isPerKey[name] {
			keys = append(keys, Key{Limit: name})
		}
	}
	if limits.LookUps.Len() == 0 {
		return Pending{}
	}
	keys, found := b.findKeys(keys)
	return Pending{b, limits, keys, found}
}

// Reads returns the pending reads, in the order in which they must run.
func (p Pending) Reads() []*driver.Read {
	if p.book == nil {
		return nil
	}
	return []*driver.Read{&p.limits.Read, &p.found.Read}
}

// Apply stores the results of the pending reads in the book. Call it after they have run.
func (p Pending) Apply() {
	b := p.book
	if b == nil {
		return
	}
	for row := range p.limits.Each {
		b.limits[row.Name] = row
	}
	b.hints.updateLimits(b.eventStore, b.limits)
	b.addKeys(p.keys, p.found)
}

func (p Pending) carryOut(ctx context.Context, db driver.Reader, more ...*driver.Read) error {
	reads := append(p.Reads(), more...)
	if len(reads) == 0 {
		return nil
	}
	if err := db.Read(ctx, reads...); err != nil {
		return err
	}
	p.Apply()
	return nil
}

func (b *Book) readLimits(ctx context.Context, db driver.Reader, q *table.Query[schema.LimitRow], names []string, keys []Key, more ...*driver.Read) error {
	return b.findLimits(q, names, keys).carryOut(ctx, db, more...)
}

// findKeys returns the keys that the book has not read yet, and the read that fetches them.
func (b *Book) findKeys(keys []Key) ([]Key, *table.Read[schema.LimitKeyRow]) {
	keys = slices.DeleteFunc(keys, func(k Key) bool { return b.uses[k] != nil })
	slices.SortFunc(keys, Key.compare)
	keys = slices.Compact(keys)
	read := table.Find(KeyByName)
	for _, k := range keys {
		read.Add(k.row(b.eventStore))
	}
	return keys, read
}

// addKeys stores the rows of the keys that were read. A key without a row gets an empty [Use].
func (b *Book) addKeys(asked []Key, found *table.Read[schema.LimitKeyRow]) {
	for row := range found.Each {
		if limit, ok := b.limits[row.Limit]; ok {
			b.uses[keyOfRow(row)] = newUse(limit, row, true)
		}
	}
	for _, k := range asked {
		if limit, ok := b.limits[k.Limit]; ok && b.uses[k] == nil {
			b.uses[k] = newUse(limit, k.row(b.eventStore), false)
		}
	}
}

// IsEmpty reports whether none of the kinds that the book has read has a named limit.
func (b *Book) IsEmpty() bool {
	for _, names := range b.names {
		if len(names) > 0 {
			return false
		}
	}
	return true
}

// Has reports whether the book has read the limit with the given name.
func (b *Book) Has(limit string) bool {
	_, isRead := b.limits[limit]
	return isRead
}

// HasRate reports whether any limit key that the book has read has a rate limit.
func (b *Book) HasRate() bool {
	for _, u := range b.uses {
		if u.Options.RateLimit.Count > 0 {
			return true
		}
	}
	return false
}

// HasAllOf reports whether the book has read every named limit of a kind. It is false if Lock has skipped one.
func (b *Book) HasAllOf(trigger string) bool {
	return len(b.LimitsOf(trigger)) == len(b.names[KindOf(trigger)])
}

// LimitsOf returns the named limits of a kind that the book has read, sorted by name.
func (b *Book) LimitsOf(trigger string) (limits []schema.LimitRow) {
	for _, name := range b.names[KindOf(trigger)] {
		if limit, ok := b.limits[name]; ok {
			limits = append(limits, limit)
		}
	}
	return limits
}

// ReadKeys reads the state of the keys in demand, which says how many jobs may want to start under each. Afterwards, a
// key's [Use.Room] is exact if it is below that demand.
func (b *Book) ReadKeys(ctx context.Context, db driver.Reader, demand map[Key]int, now time.Time) error {
	if missing, found := b.findKeys(slices.Collect(maps.Keys(demand))); len(missing) > 0 {
		if err := db.Read(ctx, &found.Read); err != nil {
			return err
		}
		b.addKeys(missing, found)
	}
	var unsure []*Use
	for _, k := range slices.SortedFunc(maps.Keys(demand), Key.compare) {
		if u := b.uses[k]; u.needsCheck(demand[k], now) {
			unsure = append(unsure, u)
		}
	}
	if err := checkPlaces(ctx, db, unsure, now); err != nil || !b.isLocked {
		return err
	}
	return b.lockEnded(ctx, db, unsure, demand, now)
}

// Use returns the state of a limit key, or nil if the book has not read it.
func (b *Book) Use(k Key) *Use { return b.uses[k] }

// Hints cache which named limits each kind had when the process last read them. They only say what to read, so wrong
// hints cost a round trip. They are safe for concurrent use. The zero value is empty, and a nil pointer stays empty.
type Hints struct {
	mu   sync.Mutex
	seen map[string]Seen
}

// Seen is a snapshot of the [Hints] for one event store. It never changes.
type Seen struct {
	names    map[string][]string // the limit names of each kind that has any
	isPerKey map[string]bool
}

// Of returns a snapshot of the hints for an event store.
func (h *Hints) Of(eventStore string) Seen {
	if h == nil {
		return Seen{}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.seen[eventStore]
}

// Has reports whether a kind had named limits when it was last read.
func (s Seen) Has(trigger string) bool { return len(s.names) > 0 && s.names[KindOf(trigger)] != nil }

// NamesOf returns the names of a kind's limits, joined by NUL bytes, so kinds with the same limits get the same string.
// It is empty for a kind without any.
func (s Seen) NamesOf(trigger string) string {
	if s.IsEmpty() {
		return ""
	}
	return strings.Join(s.names[KindOf(trigger)], "\x00")
}

// IsEmpty reports whether no kind had named limits when it was last read.
func (s Seen) IsEmpty() bool { return len(s.names) == 0 }

// KindsWithoutKeys returns the kinds that had a limit which is not per key, in ascending order.
func (s Seen) KindsWithoutKeys() (kinds []string) {
	for kind, names := range s.names {
		if slices.ContainsFunc(names, func(name string) bool { return !s.isPerKey[name] }) {
			kinds = append(kinds, kind)
		}
	}
	slices.Sort(kinds)
	return kinds
}

// updateKinds stores the limit names of some kinds in the hints, and reports whether that has changed them.
func (h *Hints) updateKinds(eventStore string, names map[string][]string) (isNews bool) {
	if h == nil {
		return false
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	seen := h.seen[eventStore]
	for kind, limits := range names {
		if slices.Equal(seen.names[kind], limits) {
			continue
		}
		isNews = true
		seen.names = maps.Clone(seen.names)
		delete(seen.names, kind)
		if len(limits) > 0 {
			txn.Put(&seen.names, kind, limits)
		}
		h.keep(eventStore, seen)
	}
	return isNews
}

// updateLimits stores in the hints which of these limits are per key.
func (h *Hints) updateLimits(eventStore string, limits map[string]schema.LimitRow) {
	if h == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	seen := h.seen[eventStore]
	for name, limit := range limits {
		if seen.isPerKey[name] != limit.PerKey {
			seen.isPerKey = maps.Clone(seen.isPerKey)
			txn.Put(&seen.isPerKey, name, limit.PerKey)
			h.keep(eventStore, seen)
		}
	}
}

// keep stores the hints of an event store. If there are too many event stores, it first forgets all. The caller holds
// h.mu.
func (h *Hints) keep(eventStore string, seen Seen) {
	if len(h.seen) >= jobqueue.MaxScopes {
		clear(h.seen)
	}
	txn.Put(&h.seen, eventStore, seen)
}
