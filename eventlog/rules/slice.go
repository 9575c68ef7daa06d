package rules

import (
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
