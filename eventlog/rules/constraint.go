package rules

import (
	"crypto/sha256"
	"encoding/binary"
	"hash"
	"sync"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/jsonvalue"
)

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
