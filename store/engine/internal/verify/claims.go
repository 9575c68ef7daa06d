package verify

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/seal"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// The index of unique values is compared with the events in both directions, without being built again in memory.

var (
	claimBySource = table.NewQuery(schema.ClaimTable, "sequence_key index_key source", "")
	eventAt       = table.NewQuery(schema.EventTable, "sequence_key number", "")
)

// maxUnindexed bounds the memory for values that are not in the index, and that no event has released yet. Further ones are not checked.
const maxUnindexed = 10_000

// uniqueValues is what the events of a sequence say about its index.
type uniqueValues struct {
	unindexed map[eventrules.ClaimKey]eventrules.Claim
	isUnknown bool // an encrypted event may have a unique value
}

// hasIndex reports whether the index must be complete.
func (c *sequenceCheck) hasIndex() bool {
	return c.catalog.rules != nil && c.Indexed == c.catalog.rules.Constraints
}

// claimsOf returns what an event would claim in an empty index.
func (c *sequenceCheck) claimsOf(e eventlog.Recorded) []eventrules.Claim {
	slice := &eventrules.Slice{Exists: true}
	c.catalog.rules.IndexEvents(slice, eventrules.IndexState{}, []eventlog.Recorded{e}, 0)
	return slice.Changes().InsertClaims
}

// claim checks that the event of an entry has its value.
func (c *sequenceCheck) claim(row *schema.ClaimRow) {
	entry := row.Claim
	what := fmt.Sprintf("%s, unique value of event %d", c.name, entry.Number)
	if entry.Number >= c.Next {
		c.wrong(c.Key, "claim_past_end", what, "the next number is %d", moving(c.Next))
		return
	}
	if !c.hasIndex() {
		return
	}
	refer(c.verifier, eventAt, schema.EventRow{Sequence: c.Key, Recorded: eventlog.Recorded{Number: entry.Number}}, func(e *schema.EventRow) {
		if e != nil && !seal.IsSealed(e.Content) && json.Valid(e.Content) && !slices.Contains(c.claimsOf(e.Recorded), entry) {
			c.wrong(c.Key, "claim_value", what, "the event does not have this value or source")
		}
	})
}

// claimsOfEvent notes the values of an event that the index lacks, and forgets those that the event replaces or releases.
func (c *sequenceCheck) claimsOfEvent(e *schema.EventRow) {
	if !c.hasIndex() || c.values.isUnknown {
		return
	}
	if seal.IsSealed(e.Content) && c.catalog.covered[e.Type] {
		c.values.isUnknown = true
		return
	}
	claims := c.claimsOf(e.Recorded)
	for _, key := range c.catalog.rules.IndexTouch(c.Sequence, eventrules.IndexState{}, []eventlog.Recorded{e.Recorded}).ClaimKeys {
		at := slices.IndexFunc(claims, func(claim eventrules.Claim) bool { return claim.Key() == key })
		number := e.Number
		lookUp := schema.ClaimRow{Sequence: c.Key, Claim: eventrules.Claim{Index: key.Index, Source: key.Source}}
		refer(c.verifier, claimBySource, lookUp, func(stored *schema.ClaimRow) {
			delete(c.values.unindexed, key)
			switch {
			case stored != nil && stored.Number >= number:
			case at < 0 && stored != nil:
				c.wrong(c.Key, "claim_value", fmt.Sprintf("%s, unique value of event %d", c.name, stored.Number), "event %d has released it", number)
			case at < 0, stored != nil && stored.Value == claims[at].Value:
			case len(c.values.unindexed) < maxUnindexed:
				txn.Put(&c.values.unindexed, key, claims[at])
			}
		})
	}
}

// missingClaims reports the values that the index still lacks after the last event. If a constraint is younger than the events, a
// value that another source had before is rightly missing.
func (c *sequenceCheck) missingClaims(ctx context.Context) error {
	if !c.hasIndex() {
		return nil
	}
	if err := c.resolve(ctx); err != nil || c.values.isUnknown || len(c.values.unindexed) == 0 {
		return err
	}
	byValue := map[eventrules.ClaimValue][]eventrules.Claim{}
	for _, claim := range c.values.unindexed {
		byValue[claim.UniqueValue()] = append(byValue[claim.UniqueValue()], claim)
	}
	for s := table.NewScan(schema.EventTable, c.Key); ; s.Take() {
		e, err := s.Next(ctx, c.db)
		if err != nil {
			return err
		}
		if e == nil || e.Sequence != c.Key {
			break
		}
		if !json.Valid(e.Content) {
			continue
		}
		for _, earlier := range c.claimsOf(e.Recorded) {
			for _, missing := range byValue[earlier.UniqueValue()] {
				if earlier.Number < missing.Number && earlier.Source != missing.Source {
					delete(c.values.unindexed, missing.Key())
				}
			}
		}
	}
	byNumber := func(a, b eventrules.Claim) int { return cmp.Compare(a.Number, b.Number) }
	for _, missing := range slices.SortedFunc(maps.Values(c.values.unindexed), byNumber) {
		c.wrong(c.Key, "claim_missing", fmt.Sprintf("%s, event %d", c.name, missing.Number), "its unique value is not in the index, so another source could take it")
	}
	return nil
}
