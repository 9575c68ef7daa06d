package rules

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/countersign/countersign/eventlog"
)

// A Slice is the part of a sequence that appends depend on, as the store has read it
// in the transaction that will write. The records to read are listed by a [Touch].
type Slice struct {
	// Revision and Constraints are those of the event store's [eventlog.Definitions].
	Revision    uint64
	Constraints uint64

	Exists  bool   // whether the sequence has a row
	Next    uint64 // the number of the next event; 0 of a new sequence
	Indexed uint64 // see IndexState

	Now time.Time // the store's clock

	claims  claimSet
	highest map[string]uint64 // by scopeKey
	changes Changes
}

// AddClaim adds a claim that the store has read. Adding it twice is harmless.
func (s *Slice) AddClaim(c Claim) { s.claims.addStored(c) }

// SetHighest sets the highest number that matches the scope's Filter. Call it only
// if that number is at least Expected.From: the scope is violated then.
func (s *Slice) SetHighest(scope eventlog.Scope, number uint64) {
	s.highest = put(s.highest, scopeKey(scope), number)
}

// Stored returns the number of the next event in the store, without the plans that were
// applied.
func (s *Slice) Stored() uint64 { return s.Next - uint64(len(s.changes.Events)) }

// highestMatch returns the number that violates the scope. It may belong to an event
// of an earlier append in the same transaction.
func (s *Slice) highestMatch(scope eventlog.Scope) (uint64, bool) {
	filter := scope.Filter()
	for i := len(s.changes.Events) - 1; i >= 0; i-- {
		e := &s.changes.Events[i]
		if e.Number >= scope.Expected.From() && filter.Matches(&e.Event) {
			return e.Number, true
		}
	}
	number, ok := s.highest[scopeKey(scope)]
	return number, ok
}

// Apply adds a plan to the slice. Later decisions see its events and claims.
func (s *Slice) Apply(p Plan) {
	if len(p.events) == 0 {
		return
	}
	if !s.Exists {
		s.Exists, s.changes.Creates, s.Indexed = true, true, s.Constraints
	}
	s.Next += uint64(len(p.events))
	s.changes.Events = append(s.changes.Events, p.events...)
	p.claims.merge()
}

// Changes is what a store writes to a sequence, in one transaction. It deletes
// claims before it inserts others, since a value may move between sources.
//
// With Creates it inserts the sequence's row as
// [IndexState]{Next: Next, Indexed: Indexed}. Otherwise it updates Next, and also Indexed
// if it has rebuilt the index in this transaction.
type Changes struct {
	Creates bool // the sequence is new
	Next    uint64
	Indexed uint64

	Events       []eventlog.Recorded
	DeleteClaims []ClaimKey
	InsertClaims []Claim
}

// Writes reports whether there is anything to write.
func (c Changes) Writes() bool { return c.Creates || len(c.Events) > 0 }

// Changes returns what to write for all plans that were applied. The events share
// memory with the requests.
func (s *Slice) Changes() Changes {
	c := s.changes
	c.Next, c.Indexed = s.Next, s.Indexed
	c.DeleteClaims, c.InsertClaims = s.claims.changes()
	return c
}

// A Touch lists the records that appends to one sequence depend on. The store reads
// them into a [Slice], together with the rows of the sequence and of its event
// store.
type Touch struct {
	Sequence    eventlog.Sequence
	ClaimKeys   []ClaimKey       // read the claims with these keys
	ClaimValues []ClaimValue     // and those with these values
	Scopes      []eventlog.Scope // find the highest matching number of each: see Slice.SetHighest
}

// Touch lists what the append depends on, without repetitions.
func (p *Prepared) Touch() Touch {
	return touchOf(p.Append.Sequence, p.events, p.Append.Scopes)
}

func touchOf(sequence eventlog.Sequence, events []preparedEvent, scopes []eventlog.Scope) Touch {
	t := Touch{Sequence: sequence}
	for _, e := range events {
		for _, change := range e.changes {
			t.ClaimKeys = append(t.ClaimKeys, change.key)
			if !change.removes && change.constraint.Kind == eventlog.UniqueValue {
				t.ClaimValues = append(t.ClaimValues, ClaimValue{change.key.Index, change.value})
			}
		}
	}
	t.Scopes = scopes
	return t.distinct()
}

// Union returns what several appends to one sequence depend on together.
func Union(touches ...Touch) Touch {
	if len(touches) == 1 {
		return touches[0]
	}
	all := Touch{}
	for _, t := range touches {
		all.Sequence = t.Sequence
		all.ClaimKeys = append(all.ClaimKeys, t.ClaimKeys...)
		all.ClaimValues = append(all.ClaimValues, t.ClaimValues...)
		all.Scopes = append(all.Scopes, t.Scopes...)
	}
	return all.distinct()
}

func (t Touch) distinct() Touch {
	t.ClaimKeys = distinct(t.ClaimKeys, func(k ClaimKey) ClaimKey { return k })
	t.ClaimValues = distinct(t.ClaimValues, func(v ClaimValue) ClaimValue { return v })
	t.Scopes = distinct(t.Scopes, scopeKey)
	return t
}

// distinct returns the first item under each key, in their order, in a new slice.
func distinct[T any, K comparable](items []T, key func(T) K) []T {
	if len(items) == 0 {
		return nil
	}
	seen := make(map[K]bool, len(items))
	all := make([]T, 0, len(items))
	for _, item := range items {
		if k := key(item); !seen[k] {
			seen[k] = true
			all = append(all, item)
		}
	}
	return all
}

// scopeKey returns a key that is equal for scopes with the same filter and Expected.
// Labels are ignored.
func scopeKey(s eventlog.Scope) string {
	key := binary.BigEndian.AppendUint64(make([]byte, 0, 64), s.Expected.From())
	types := slices.Clone(s.EventTypes)
	slices.Sort(types)
	for _, part := range append([]string{s.Source, s.SourceType, s.StreamType, s.StreamID}, slices.Compact(types)...) {
		key = binary.BigEndian.AppendUint32(key, uint32(len(part))) //nolint:gosec // an identity is short
		key = append(key, part...)
	}
	return string(key)
}
