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

// A Book has what one search or one transaction has read of the limits of an event store. It reads each row once. It is not safe for
// concurrent use.
//
// A reader calls ReadLimits and ReadKeys, and then asks each [Use] for its room. A claim uses FindTriggers, NoteTriggers and Lock in
// place of ReadLimits, and goes on with Take and Write: see take.go.
type Book struct {
	eventStore string
	hints      *Hints // can be nil

	isBrief, isEager bool // its reads of limits: see [driver.Read]

	names  map[string][]string // of the limits of each kind that was read
	limits map[string]schema.LimitRow
	uses   map[Key]*Use

	isLocked bool                                     // the transaction has locked all rows in limits
	voidable map[jobqueue.JobKey]schema.OccurrenceRow // and these jobs, whose leases have ended
}

// NewBook returns an empty book.
func NewBook(eventStore string) *Book {
	return &Book{eventStore: eventStore, names: map[string][]string{}, limits: map[string]schema.LimitRow{}, uses: map[Key]*Use{}}
}

// NewBookWith returns an empty book that uses some hints, and corrects them.
func NewBookWith(h *Hints, eventStore string) *Book {
	b := NewBook(eventStore)
	b.hints = h
	return b
}

// FindTriggers returns the read that tells which limits some triggers have. Pass it to NoteTriggers.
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

// NoteTriggers follows that read. It reports whether the process has expected other limits.
func (b *Book) NoteTriggers(read *table.Read[schema.LimitedTriggerRow]) (isNews bool) {
	for row := range read.Each {
		b.names[row.Trigger] = row.Limits
	}
	return b.hints.noteKinds(b.eventStore, b.names)
}

// ReadLimits reads the limits of some triggers. With the right hints, that takes one round trip.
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
	b.NoteTriggers(kinds)
	return b.readLimits(ctx, db, LimitByName, b.allNames(), nil)
}

// Lock locks the limits of the triggers that were noted. With ifFree, it leaves those out that another transaction has locked: see
// HasAllOf. In the same round trip it reads the keys that jobs are likely to need, which keysOf returns for a trigger.
func (b *Book) Lock(ctx context.Context, tx driver.Tx, ifFree bool, keysOf func(kind string) []string) error {
	return b.findLocks(b.names, ifFree, keysOf).carryOut(ctx, tx)
}

// FindExpected returns the reads of [Book.Lock] for the limits that the hints give the triggers of FindTriggers.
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

// Pending are the reads of some limits and keys. The zero value has none.
type Pending struct {
	book   *Book
	limits *table.Read[schema.LimitRow]
	keys   []Key
	found  *table.Read[schema.LimitKeyRow]
}

// findLimits returns the reads for those of the limits that the book lacks, for their empty keys, and for some others.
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

// Reads returns them in the order in which they must run.
func (p Pending) Reads() []*driver.Read {
	if p.book == nil {
		return nil
	}
	return []*driver.Read{&p.limits.Read, &p.found.Read}
}

// Note enters what they have found in the book.
func (p Pending) Note() {
	b := p.book
	if b == nil {
		return
	}
	for row := range p.limits.Each {
		b.limits[row.Name] = row
	}
	b.hints.noteLimits(b.eventStore, b.limits)
	b.noteKeys(p.keys, p.found)
}

func (p Pending) carryOut(ctx context.Context, db driver.Reader, more ...*driver.Read) error {
	reads := append(p.Reads(), more...)
	if len(reads) == 0 {
		return nil
	}
	if err := db.Read(ctx, reads...); err != nil {
		return err
	}
	p.Note()
	return nil
}

func (b *Book) readLimits(ctx context.Context, db driver.Reader, q *table.Query[schema.LimitRow], names []string, keys []Key, more ...*driver.Read) error {
	return b.findLimits(q, names, keys).carryOut(ctx, db, more...)
}

// findKeys returns those of the keys that the book lacks, and their read.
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

func (b *Book) noteKeys(asked []Key, found *table.Read[schema.LimitKeyRow]) {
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

// IsEmpty reports whether none of the triggers has a limit.
func (b *Book) IsEmpty() bool {
	for _, names := range b.names {
		if len(names) > 0 {
			return false
		}
	}
	return true
}

// Has reports whether the book has read a limit.
func (b *Book) Has(limit string) bool {
	_, isRead := b.limits[limit]
	return isRead
}

// HasRate reports whether a key that was read has a rate limit.
func (b *Book) HasRate() bool {
	for _, u := range b.uses {
		if u.Options.RateLimit.Count > 0 {
			return true
		}
	}
	return false
}

// HasAllOf reports whether the book has each limit of a trigger.
func (b *Book) HasAllOf(trigger string) bool {
	return len(b.LimitsOf(trigger)) == len(b.names[KindOf(trigger)])
}

// LimitsOf returns the limits of a trigger, in the order of their names.
func (b *Book) LimitsOf(trigger string) (limits []schema.LimitRow) {
	for _, name := range b.names[KindOf(trigger)] {
		if limit, ok := b.limits[name]; ok {
			limits = append(limits, limit)
		}
	}
	return limits
}

// ReadKeys reads some keys of the book's limits. demand says how many jobs can ask for each. A key's room is then exact if it is less
// than that.
func (b *Book) ReadKeys(ctx context.Context, db driver.Reader, demand map[Key]int, now time.Time) error {
	if missing, found := b.findKeys(slices.Collect(maps.Keys(demand))); len(missing) > 0 {
		if err := db.Read(ctx, &found.Read); err != nil {
			return err
		}
		b.noteKeys(missing, found)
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

// Use returns a key that was read.
func (b *Book) Use(k Key) *Use { return b.uses[k] }

// Hints are what a process has last seen of the limits in each event store. They only say what to read. They are safe for concurrent
// use, and the zero value is empty. So is a nil pointer, which learns nothing.
type Hints struct {
	mu   sync.Mutex
	seen map[string]Seen
}

// Seen is the hints for one event store. It never changes.
type Seen struct {
	names    map[string][]string // of the limits of each kind that has any
	isPerKey map[string]bool
}

// Of returns the hints for an event store.
func (h *Hints) Of(eventStore string) Seen {
	if h == nil {
		return Seen{}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.seen[eventStore]
}

// Has reports whether a trigger had limits.
func (s Seen) Has(trigger string) bool { return len(s.names) > 0 && s.names[KindOf(trigger)] != nil }

// NamesOf returns a text that is the same for the triggers that had the same limits. It is empty for those without any.
func (s Seen) NamesOf(trigger string) string {
	if s.IsEmpty() {
		return ""
	}
	return strings.Join(s.names[KindOf(trigger)], "\x00")
}

// IsEmpty reports whether no trigger had limits.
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

// noteKinds takes the limits of some kinds, and reports whether they differ from the hints.
func (h *Hints) noteKinds(eventStore string, names map[string][]string) (isNews bool) {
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

func (h *Hints) noteLimits(eventStore string, limits map[string]schema.LimitRow) {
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

// keep needs h.mu.
func (h *Hints) keep(eventStore string, seen Seen) {
	if len(h.seen) >= jobqueue.MaxScopes {
		clear(h.seen)
	}
	txn.Put(&h.seen, eventStore, seen)
}
