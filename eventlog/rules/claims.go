package rules

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"hash"
	"slices"
	"sync"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/jsonvalue"
)

// An IndexKey identifies one index of unique values: that of a constraint, and with
// [github.com/countersign/countersign/eventlog.Within] that of a constraint and the
// properties which it names. It is a hash.
type IndexKey [32]byte

// A ValueHash is the hash of a unique value.
type ValueHash [32]byte

// A Claim is an entry of a sequence's constraint index: an event source holds a
// value. A store enforces two unique keys for each sequence, [ClaimKey] and
// [ClaimValue].
type Claim struct {
	Index  IndexKey
	Source string
	Value  ValueHash
	Number uint64 // of the event that made the claim
}

// A ClaimKey is the primary key of a claim: in each index, a source holds at most
// one value.
type ClaimKey struct {
	Index  IndexKey
	Source string
}

// A ClaimValue is the second unique key of a claim: in each index, a value is held
// by at most one source.
type ClaimValue struct {
	Index IndexKey
	Value ValueHash
}

// Key returns the claim's primary key.
func (c Claim) Key() ClaimKey { return ClaimKey{c.Index, c.Source} }

// UniqueValue returns the claim's second unique key.
func (c Claim) UniqueValue() ClaimValue { return ClaimValue{c.Index, c.Value} }

// claimSet holds the claims that the store has read, with the changes of the
// appends that were applied since.
type claimSet struct {
	byKey   map[ClaimKey]Claim
	byValue map[ClaimValue]ClaimKey
	stored  map[ClaimKey]Claim // as they were read
	changed map[ClaimKey]bool
}

// addStored adds a claim that the store has read.
func (s *claimSet) addStored(c Claim) {
	s.stored = put(s.stored, c.Key(), c)
	s.set(c)
}

func (s *claimSet) set(c Claim) {
	s.remove(c.Key())
	s.byKey = put(s.byKey, c.Key(), c)
	s.byValue = put(s.byValue, c.UniqueValue(), c.Key())
}

func (s *claimSet) remove(key ClaimKey) {
	if old, ok := s.byKey[key]; ok {
		delete(s.byKey, key)
		if s.byValue[old.UniqueValue()] == key { // else another source holds the value by now
			delete(s.byValue, old.UniqueValue())
		}
	}
}

// changes returns the claims to delete, and those to insert after that.
func (s *claimSet) changes() (deleted []ClaimKey, inserted []Claim) {
	for key := range s.changed {
		old, stored := s.stored[key]
		now, exists := s.byKey[key]
		if stored && exists && old == now {
			continue
		}
		if stored {
			deleted = append(deleted, key)
		}
		if exists {
			inserted = append(inserted, now)
		}
	}
	slices.SortFunc(deleted, compareKeys)
	slices.SortFunc(inserted, func(a, b Claim) int { return compareKeys(a.Key(), b.Key()) })
	return deleted, inserted
}

func compareKeys(a, b ClaimKey) int {
	return cmp.Or(slices.Compare(a.Index[:], b.Index[:]), cmp.Compare(a.Source, b.Source))
}

// put sets a value in a map that may be nil.
func put[K comparable, V any](m map[K]V, k K, v V) map[K]V {
	if m == nil {
		m = make(map[K]V)
	}
	m[k] = v
	return m
}

// constraint is a compiled constraint.
type constraint struct {
	eventlog.Constraint
	paths     map[string][][]string // of the covered properties, by event type
	removedBy map[string]bool       // by event type
	changed   uint64                // see eventlog.Definition
}

// compileConstraint expects a definition that passed its Check.
func compileConstraint(definition eventlog.Constraint) constraint {
	c := constraint{Constraint: definition, paths: map[string][][]string{}, removedBy: map[string]bool{}}
	for _, covered := range definition.Covers {
		paths := make([][]string, len(covered.Properties))
		for i, property := range covered.Properties {
			paths[i], _ = jsonvalue.PropertyPath(property)
		}
		c.paths[covered.Type] = paths
	}
	for _, eventType := range definition.RemovedBy {
		c.removedBy[eventType] = true
	}
	return c
}

// claimChange is what one event changes in the index of one constraint: its source
// claims a value, or removes its claim.
type claimChange struct {
	constraint *constraint
	key        ClaimKey
	value      ValueHash // of a new claim
	removes    bool
}

// claimChange returns false if the event changes nothing in the constraint's index.
func (c *constraint) claimChange(e *eventlog.Event) (claimChange, bool) {
	change := claimChange{constraint: c, key: ClaimKey{Index: c.indexKey(e), Source: e.Source}}
	if c.removedBy[e.Type] {
		change.removes = true
		return change, true
	}
	if c.Kind == eventlog.UniqueEventType {
		h := sha256.New()
		writePart(h, "countersign/event-source/v1")
		writePart(h, e.Source)
		h.Sum(change.value[:0])
		return change, true
	}
	value, ok := hashValue(e.Content, c.paths[e.Type], c.IgnoreCase)
	change.value = value
	return change, ok
}

// indexKey hashes the constraint's name and the properties of Within. Stores keep
// the result, so the encoding must never change. Every part is prefixed with its
// length, so that different parts never give the same bytes.
func (c *constraint) indexKey(e *eventlog.Event) IndexKey {
	h := sha256.New()
	writePart(h, "countersign/constraint/v1")
	writePart(h, c.Name)
	for _, part := range []struct {
		within bool
		value  string
	}{{c.Within.SourceType, e.SourceType}, {c.Within.StreamType, e.StreamType}, {c.Within.StreamID, e.StreamID}} {
		if part.within {
			writePart(h, "within")
			writePart(h, part.value)
		} else {
			writePart(h, "")
		}
	}
	return IndexKey(h.Sum(nil))
}

// identities are the buffers of hashValue: many constraints can cover one large value.
var identities = sync.Pool{New: func() any { return new([]byte) }}

// hashValue hashes the values at the paths together with their positions. It
// returns false if all of them are missing or null. Stores keep the hash, so the
// encoding must never change.
func hashValue(content []byte, paths [][]string, ignoreCase bool) (ValueHash, bool) {
	h := sha256.New()
	writePart(h, "countersign/unique-value/v1")
	found := false
	var position [4]byte
	encoded := identities.Get().(*[]byte)
	defer identities.Put(encoded)
	for i, raw := range jsonvalue.LookupMany(content, paths) {
		if raw == nil || string(raw) == "null" {
			continue
		}
		found = true
		binary.BigEndian.PutUint32(position[:], uint32(i)) //nolint:gosec // few properties
		h.Write(position[:])
		*encoded = jsonvalue.Identity((*encoded)[:0], raw, ignoreCase)
		writePart(h, *encoded)
	}
	return ValueHash(h.Sum(nil)), found
}

// writePart writes a part with its length in front.
func writePart[S string | []byte](h hash.Hash, part S) {
	var size [4]byte
	binary.BigEndian.PutUint32(size[:], uint32(len(part))) //nolint:gosec // bounded by the batch
	h.Write(size[:])
	h.Write([]byte(part))
}

// claimOverlay collects the claim changes of one append on top of a claimSet.
// merge writes them to the set. If the append is refused, the overlay is dropped
// and the set stays as it was.
type claimOverlay struct {
	base    *claimSet
	byKey   map[ClaimKey]*Claim      // nil: removed
	byValue map[ClaimValue]*ClaimKey // nil: removed
}

func (o *claimOverlay) claim(key ClaimKey) (Claim, bool) {
	if c, ok := o.byKey[key]; ok {
		if c == nil {
			return Claim{}, false
		}
		return *c, true
	}
	c, ok := o.base.byKey[key]
	return c, ok
}

func (o *claimOverlay) holder(v ClaimValue) (ClaimKey, bool) {
	if key, ok := o.byValue[v]; ok {
		if key == nil {
			return ClaimKey{}, false
		}
		return *key, true
	}
	key, ok := o.base.byValue[v]
	return key, ok
}

func (o *claimOverlay) remove(key ClaimKey) {
	if old, ok := o.claim(key); ok {
		o.byValue = put(o.byValue, old.UniqueValue(), nil)
		o.byKey = put(o.byKey, key, nil)
	}
}

func (o *claimOverlay) set(c Claim) {
	key := c.Key()
	o.remove(key)
	o.byKey = put(o.byKey, key, &c)
	o.byValue = put(o.byValue, c.UniqueValue(), &key)
}

// conflict returns the existing claim that forbids the change.
func (o *claimOverlay) conflict(change claimChange) (Claim, bool) {
	if change.removes {
		return Claim{}, false
	}
	if change.constraint.Kind == eventlog.UniqueEventType {
		return o.claim(change.key)
	}
	holder, ok := o.holder(ClaimValue{change.key.Index, change.value})
	if !ok || holder.Source == change.key.Source {
		return Claim{}, false
	}
	return o.claim(holder)
}

// apply makes a change that has no conflict. number is that of its event.
func (o *claimOverlay) apply(change claimChange, number uint64) {
	if change.removes {
		o.remove(change.key)
		return
	}
	if c, ok := o.claim(change.key); ok && c.Value == change.value {
		return // the source holds the value already, by an earlier event
	}
	o.set(Claim{Index: change.key.Index, Source: change.key.Source, Value: change.value, Number: number})
}

// merge writes the changes to the claimSet. Removals go first: a value may have
// moved from one source to another.
func (o *claimOverlay) merge() {
	if o == nil {
		return
	}
	for key, c := range o.byKey {
		o.base.changed = put(o.base.changed, key, true)
		if c == nil {
			o.base.remove(key)
		}
	}
	for _, c := range o.byKey {
		if c != nil {
			o.base.set(*c)
		}
	}
}
