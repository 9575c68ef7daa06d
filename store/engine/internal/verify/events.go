package verify

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/maphash"
	"maps"
	"slices"

	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/engine/internal/events"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/seal"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var definitionByKey = table.NewQuery(schema.DefinitionTable, "event_store kind name generation", "", table.Show("event_store kind name generation"))

// sequences verifies the event log.
func (v *verifier) sequences(ctx context.Context, first, last int64) error {
	eventRows := table.NewScan(schema.EventTable, first)
	tags := table.NewScan(schema.TagTable, first)
	claims := table.NewScan(schema.ClaimTable, first)
	return parents(ctx, v, schema.SequenceTable, first, last, func(key int64, s *schema.SequenceRow) error {
		c := &sequenceCheck{verifier: v, SequenceRow: *s}
		c.Key = key
		c.name = fmt.Sprintf("sequence %q of namespace %q in event store %q", s.Name, s.Namespace.Name, s.Namespace.EventStore)
		var err error
		c.catalog, err = v.catalogOf(ctx, s.Namespace.EventStore)
		if err != nil {
			return err
		}
		if err := together(ctx, v, eventRows, key, c.event); err != nil {
			return err
		}
		if err := together(ctx, v, tags, key, c.tag); err != nil {
			return err
		}
		if err := together(ctx, v, claims, key, c.claim); err != nil || v.rest {
			return err
		}
		c.end()
		return c.missingClaims(ctx)
	})
}

// A sequenceCheck is what is known of a sequence so far.
type sequenceCheck struct {
	*verifier
	schema.SequenceRow
	name    string
	catalog *catalog
	next    uint64 // behind the last event
	tagSum  uint64 // the hashes of the events' tags, less those of the index
	values  uniqueValues
}

func (c *sequenceCheck) event(e *schema.EventRow) {
	what := fmt.Sprintf("%s, event %d", c.name, e.Number)
	switch {
	case e.Number >= c.Next:
		c.wrong(c.Key, "event_past_end", what, "the next number is %d", moving(c.Next))
	case e.Number != c.next:
		c.wrong(c.Key, "event_gap", what, "number %d was expected", c.next)
	}
	c.next = e.Number + 1
	if e.Number < c.Next { // others may be appending more
		for _, tag := range e.Tags {
			c.tagSum += hashTag([]byte(eventrules.TagKey(tag)), e.Number)
		}
	}
	switch {
	case seal.IsSealed(e.Content):
	case !json.Valid(e.Content):
		c.wrong(c.Key, "event_content", what, "the content is not JSON")
		return
	case c.catalog.refuses(e):
		c.wrong(c.Key, "event_schema", what, "the content does not match generation %d of type %q", e.Generation, e.Type)
	}
	c.eventType(c.Key, what, c.Namespace.EventStore, e)
	c.claimsOfEvent(e)
}

var tagSeed = maphash.MakeSeed()

func hashTag(tag []byte, number uint64) uint64 {
	return maphash.Bytes(tagSeed, binary.BigEndian.AppendUint64(slices.Clip(tag), number))
}

func (c *sequenceCheck) tag(t *schema.TagRow) {
	if t.Number < c.Next {
		c.tagSum -= hashTag(t.Tag, t.Number)
		return
	}
	c.wrong(c.Key, "tag_past_end", fmt.Sprintf("%s, tag of event %d", c.name, t.Number), "the next number is %d", moving(c.Next))
}

// end checks what must be there, when everything was seen.
func (c *sequenceCheck) end() {
	if c.next < c.Next && c.Sequence != events.Feed {
		c.wrong(c.Key, "events_missing", c.name, "it ends with number %d, and the next one is %d", c.next, moving(c.Next))
	}
	if c.tagSum != 0 {
		c.wrong(c.Key, "event_tags", c.name, "the index of tags differs from the tags of its events")
	}
	if revision := max(c.Indexed, c.Building); revision > 0 {
		refer(c.verifier, schema.EventStoreByName, schema.EventStoreRow{Name: c.Namespace.EventStore}, func(found *schema.EventStoreRow) {
			if found != nil && revision > found.Constraints {
				c.wrong(c.Key, "index_revision", c.name, "its index is for revision %d of the constraints, which does not exist", revision)
			}
		})
	}
	if c.Through > c.Next {
		c.wrong(c.Key, "index_past_end", c.name, "the index of unique values is complete up to %d, and the next number is %d", c.Through, moving(c.Next))
	}
}

func (v *verifier) eventType(key int64, what, eventStore string, e *schema.EventRow) {
	wanted := eventlog.Definition{Kind: eventlog.EventTypeDefinition, Name: e.Type, Generation: e.Generation}
	refer(v, definitionByKey, schema.DefinitionRow{EventStore: eventStore, Definition: wanted}, func(found *schema.DefinitionRow) {
		if found == nil {
			v.wrong(key, "event_type", what, "generation %d of type %q is not registered", wanted.Generation, wanted.Name)
		}
	})
}

// referToTail calls check later with the next number of a sequence, which is 0 if the sequence does not exist.
func (v *verifier) referToTail(sequence eventlog.Sequence, check func(tail uint64)) {
	refer(v, schema.SequenceByName, schema.SequenceRow{Sequence: sequence}, func(found *schema.SequenceRow) {
		if found == nil {
			check(0)
			return
		}
		check(found.Next)
	})
}

// effectReceipt verifies the form of a receipt, and that its events exist.
func (v *verifier) effectReceipt(r receipt.Receipt) {
	v.looked()
	what := fmt.Sprintf("receipt of effect %q of occurrence %q", r.Key.Effect, r.Key.Occurrence)
	switch {
	case r.Outcome != receipt.Appended && r.Outcome != receipt.NoEvents && r.Outcome != receipt.Refused:
		v.wrong(0, "effect_receipt_outcome", what, "its outcome %q is unknown", r.Outcome)
	case (r.Outcome == receipt.Refused) != (len(r.Reasons) > 0), r.Outcome != receipt.Appended && r.Sequence != "":
		v.wrong(0, "effect_receipt_outcome", what, "its outcome %q does not fit its reasons or its events", r.Outcome)
	case len(r.Response) > 0 && !seal.IsSealed(r.Response) && jsonvalue.Check(r.Response, jsonvalue.Limits{Depth: receipt.MaxResponseBytes}) != nil:
		v.wrong(0, "effect_receipt_response", what, "its response is not JSON")
	}
	if jobstep.IsStep(r.Key) && !v.dropping[r.Key.Namespace] {
		v.step(what, r)
	}
	if r.Outcome != receipt.Appended || v.dropping[r.Key.Namespace] {
		return
	}
	r.Response = nil // the check keeps r
	v.referToTail(eventlog.Sequence{Namespace: r.Key.Namespace, Name: r.Sequence}, func(tail uint64) {
		if r.First > r.Last || r.Last >= tail {
			v.wrong(0, "effect_receipt_events", what, "it names the events %d to %d, and the next number is %d", r.First, r.Last, moving(tail))
		}
	})
}

// observers verifies the observers of sequences.
func (v *verifier) observers(ctx context.Context, first, last int64) error {
	partitions, skips := table.NewScan(schema.PartitionTable, first), table.NewScan(schema.SkipTable, first)
	return parents(ctx, v, schema.ObserverTable, first, last, func(key int64, o *schema.ObserverRow) error {
		name := fmt.Sprintf("observer %q of %+v", o.State.Key.Name, o.State.Key.Sequence)
		cursor := o.Cursor()
		v.referToTail(o.State.Key.Sequence, func(tail uint64) {
			if cursor > tail {
				v.wrong(key, "observer_past_end", name, "its cursor is at %d, and the next number is %d", cursor, moving(tail))
			}
		})
		err := together(ctx, v, partitions, key, func(p *schema.PartitionRow) {
			what := fmt.Sprintf("%s, partition %q", name, p.Source)
			from := p.From
			v.referToTail(o.State.Key.Sequence, func(tail uint64) {
				if from > max(cursor, tail) {
					v.wrong(key, "partition_past_end", what, "it begins at %d", from)
				}
			})
		})
		if err == nil {
			err = together(ctx, v, skips, key, func(*schema.PartitionRow) {})
		}
		return err
	})
}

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
