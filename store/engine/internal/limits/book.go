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

// A Book caches what one search for due jobs, or one transaction, has read of the named limits of an event store, so
// that each row is read once. A named limit is a concurrency or rate limit that job kinds can share. A Book is not safe
// for concurrent use.
//
// A caller that takes no locks calls ReadLimits and ReadKeys, and then asks each limit key's [Use] how many jobs may
// start. A claim calls FindTriggers, ApplyTriggers and Lock instead of ReadLimits, and goes on with Take and Write: see
// take.go.
type Book struct {
	eventStore string
	hints      *Hints // the process's cache of which limits each job kind has; can be nil

	// isBrief and isEager control how b waits for the row locks of limits. With isBrief, it waits only a moment, and
	// then fails. With isEager, it must get each lock even if other transactions keep writing that row.
	isBrief, isEager bool

	names  map[string][]string // the names of each job kind's limits, for the kinds that were read
	limits map[string]schema.LimitRow
	uses   map[Key]*Use

	// isLocked reports that the transaction has locked the row of every named limit in b.limits.
	isLocked bool
	// voidable has the jobs with expired leases that this transaction has locked, so that it can give their slots under
	// a limit to other jobs. If another job takes such a slot, [Book.Write] invalidates the expired lease.
	voidable map[jobqueue.JobKey]schema.OccurrenceRow
}

// NewBook returns an empty cache for what one search or transaction reads of the named limits of an event store.
func NewBook(eventStore string) *Book {
	return &Book{eventStore: eventStore, names: map[string][]string{}, limits: map[string]schema.LimitRow{}, uses: map[Key]*Use{}}
}

// NewBookWith returns an empty cache for what one search or transaction reads of named limits. The cache uses h to
// guess which limits to read, and updates h with what it finds.
func NewBookWith(h *Hints, eventStore string) *Book {
	b := NewBook(eventStore)
	b.hints = h
	return b
}

// FindTriggers returns the query that tells which named limits the given job kinds have. It leaves out the kinds for
// which b has already made such a query. Run the query, and pass it to ApplyTriggers.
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

// ApplyTriggers stores which named limits each job kind has, from the finished query that FindTriggers has returned. It
// also updates the process-wide cache of those names. isNews reports that this cache was out of date.
func (b *Book) ApplyTriggers(read *table.Read[schema.LimitedTriggerRow]) (isNews bool) {
	for row := range read.Each {
		b.names[row.Trigger] = row.Limits
	}
	return b.hints.updateKinds(b.eventStore, b.names)
}

// ReadLimits reads the named limits of the given job kinds, without locks. It takes one round trip if the process has
// cached the right limit names for these kinds, and otherwise two.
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

// Lock locks and reads the rows of the job kinds' shared limits. Call ApplyTriggers first, which tells b the limits'
// names. With ifFree, Lock skips limits that another transaction has locked: see HasAllOf. It also reads the usage of
// the limit keys that keysOf returns for each kind, in the same round trip.
func (b *Book) Lock(ctx context.Context, tx driver.Tx, ifFree bool, keysOf func(kind string) []string) error {
	return b.findLocks(b.names, ifFree, keysOf).carryOut(ctx, tx)
}

// FindExpected returns the queries that lock and read the named limits which the job kinds are expected to have. It
// takes the limits' names from the process's cache. So the queries can run in the same round trip as the query from
// FindTriggers, which reads the current names.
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

// Pending has queries for named limits and their keys that have not run yet. The caller runs them together with its own
// queries, and then calls Apply to cache the results. The zero value has no queries.
type Pending struct {
	book   *Book
	limits *table.Read[schema.LimitRow]
	keys   []Key
	found  *table.Read[schema.LimitKeyRow]
}

// findLimits returns the queries that read the given named limits, except those that b has already read. The queries
// also read the current usage of the given limit keys, and of each limit that has no keys.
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

// Reads returns the queries for the limits and for their keys, in the order in which they must run.
func (p Pending) Reads() []*driver.Read {
	if p.book == nil {
		return nil
	}
	return []*driver.Read{&p.limits.Read, &p.found.Read}
}

// Apply caches the named limits and keys that the queries have returned. Call it after the queries have run.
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

// findKeys returns those of the given limit keys whose usage b has not read yet, and the query that fetches it.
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

// addKeys caches the usage of the limit keys that were read. A key that was asked for but has no row counts as unused.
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

// IsEmpty reports whether none of the job kinds that b has looked up has a named limit.
func (b *Book) IsEmpty() bool {
	for _, names := range b.names {
		if len(names) > 0 {
			return false
		}
	}
	return true
}

// Has reports whether the row of the named limit has been read into b.
func (b *Book) Has(limit string) bool {
	_, isRead := b.limits[limit]
	return isRead
}

// HasRate reports whether a rate limit applies to any named limit, or key of one, whose usage has been read into b.
func (b *Book) HasRate() bool {
	for _, u := range b.uses {
		if u.Options.RateLimit.Count > 0 {
			return true
		}
	}
	return false
}

// HasAllOf reports whether every named limit of a job kind has been read into b. It is false if Lock has skipped a
// limit that another transaction had locked.
func (b *Book) HasAllOf(trigger string) bool {
	return len(b.LimitsOf(trigger)) == len(b.names[KindOf(trigger)])
}

// LimitsOf returns those named limits of a job kind that have been read into b, sorted by name.
func (b *Book) LimitsOf(trigger string) (limits []schema.LimitRow) {
	for _, name := range b.names[KindOf(trigger)] {
		if limit, ok := b.limits[name]; ok {
			limits = append(limits, limit)
		}
	}
	return limits
}

// ReadKeys reads the current usage of the limit keys in demand. demand maps each key to the number of jobs that want to
// start under it. If a key has no room for all of those jobs, [Use.Room] afterwards says exactly how many can start.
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

// Use returns the usage of one key of a named limit, which tells how many more jobs may start. It returns nil if the
// key has not been read.
func (b *Book) Use(k Key) *Use { return b.uses[k] }

// Hints cache which named limits each job kind had when the process last read them. They only say which rows to read,
// so wrong hints cost just a round trip. They are safe for concurrent use. The zero value is empty, and a nil pointer
// stays empty.
type Hints struct {
	mu   sync.Mutex
	seen map[string]Seen
}

// Seen is a snapshot of which named limits each job kind of one event store had when the process last read them. It
// never changes.
type Seen struct {
	names    map[string][]string // the names of the limits of each job kind that has any
	isPerKey map[string]bool
}

// Of returns a snapshot of the cached limit names of an event store's job kinds.
func (h *Hints) Of(eventStore string) Seen {
	if h == nil {
		return Seen{}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.seen[eventStore]
}

// Has reports whether the snapshot lists any named limit (a limit that job kinds can share) for the job kind trigger.
func (s Seen) Has(trigger string) bool { return len(s.names) > 0 && s.names[KindOf(trigger)] != nil }

// NamesOf returns the names of a job kind's named limits, joined by NUL bytes, so kinds with the same limits get the
// same string. The string is empty for a kind without named limits.
func (s Seen) NamesOf(trigger string) string {
	if s.IsEmpty() {
		return ""
	}
	return strings.Join(s.names[KindOf(trigger)], "\x00")
}

// IsEmpty reports whether the snapshot has no job kind with a named limit (a limit that kinds can share).
func (s Seen) IsEmpty() bool { return len(s.names) == 0 }

// KindsWithoutKeys returns, in ascending order, the job kinds that had a named limit which counts all jobs together
// rather than per key.
func (s Seen) KindsWithoutKeys() (kinds []string) {
	for kind, names := range s.names {
		if slices.ContainsFunc(names, func(name string) bool { return !s.isPerKey[name] }) {
			kinds = append(kinds, kind)
		}
	}
	slices.Sort(kinds)
	return kinds
}

// updateKinds caches the names of some job kinds' limits, and reports whether they differ from the names that were
// cached before.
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

// updateLimits caches which of these named limits count jobs per key.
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

// keep caches seen as the limit names of an event store's job kinds. If the cache has too many event stores, keep first
// forgets them all. The caller holds h.mu.
func (h *Hints) keep(eventStore string, seen Seen) {
	if len(h.seen) >= jobqueue.MaxScopes {
		clear(h.seen)
	}
	txn.Put(&h.seen, eventStore, seen)
}
