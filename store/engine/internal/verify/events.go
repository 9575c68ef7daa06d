package verify

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/jsonschema"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/engine/internal/events"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/seal"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var definitionByKey = schema.DefinitionTable.Query("event_store kind name generation", "").Show("event_store kind name generation")

// sequences verifies the event log.
func (v *verifier) sequences(ctx context.Context, first, last int64) error {
	eventRows, tags, claims := table.NewScan(schema.EventTable, first), table.NewScan(schema.TagTable, first), table.NewScan(schema.ClaimTable, first)
	return parents(ctx, v, schema.SequenceTable, first, last, func(key int64, s *schema.SequenceRow) error {
		name := fmt.Sprintf("sequence %q of namespace %q in event store %q", s.Name, s.Namespace.Name, s.Namespace.EventStore)
		next, tagged := uint64(0), 0
		err := together(ctx, v, eventRows, key, func(e *schema.EventRow) {
			what := fmt.Sprintf("%s, event %d", name, e.Number)
			switch {
			case e.Number >= s.Next:
				v.wrong(key, "event_past_end", what, "the next number is %d", s.Next)
			case e.Number != next:
				v.wrong(key, "event_gap", what, "number %d was expected", next)
			}
			if next = e.Number + 1; e.Number < s.Next { // others may be appending more
				tagged += len(e.Tags)
			}
			if !seal.IsSealed(e.Content) && !json.Valid(e.Content) {
				v.wrong(key, "event_content", what, "the content is not JSON")
			}
			v.eventType(key, what, s.Namespace.EventStore, e)
		})
		if err == nil {
			err = together(ctx, v, tags, key, func(t *schema.TagRow) {
				if t.Number < s.Next {
					tagged--
				} else {
					v.wrong(key, "tag_past_end", fmt.Sprintf("%s, tag of event %d", name, t.Number), "the next number is %d", s.Next)
				}
			})
		}
		if err == nil {
			err = together(ctx, v, claims, key, func(c *schema.ClaimRow) {
				if c.Number >= s.Next {
					v.wrong(key, "claim_past_end", fmt.Sprintf("%s, unique value of event %d", name, c.Number), "the next number is %d", s.Next)
				}
			})
		}
		if err != nil || v.rest {
			return err
		}
		if next < s.Next && s.Sequence != events.Feed {
			v.wrong(key, "events_missing", name, "it ends with number %d, and the next one is %d", next, s.Next)
		}
		if tagged != 0 {
			v.wrong(key, "event_tags", name, "the index of tags has %d entries too few", tagged)
		}
		if s.Through > s.Next {
			v.wrong(key, "index_past_end", name, "the index of unique values is complete up to %d, and the next number is %d", s.Through, s.Next)
		}
		return nil
	})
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

// effectReceipt verifies that the events of a receipt exist.
func (v *verifier) effectReceipt(r receipt.Receipt) {
	v.looked()
	if r.Outcome != receipt.Appended || v.dropping[r.Key.Namespace] {
		return
	}
	r.Response = nil // the check keeps r
	v.referToTail(eventlog.Sequence{Namespace: r.Key.Namespace, Name: r.Sequence}, func(tail uint64) {
		if r.First > r.Last || r.Last >= tail {
			v.wrong(0, "effect_receipt_events", fmt.Sprintf("receipt of effect %q of occurrence %q", r.Key.Effect, r.Key.Occurrence), "it names the events %d to %d, and the next number is %d", r.First, r.Last, tail)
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
				v.wrong(key, "observer_past_end", name, "its cursor is at %d, and the next number is %d", cursor, tail)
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

// definitions verifies that event types, constraints and triggers can be used.
func (v *verifier) definitions(ctx context.Context) error {
	var eventStore string
	var all []eventlog.Definition // of that event store
	compile := func() {
		if _, err := eventrules.Compile(eventlog.Definitions{All: all}); err != nil {
			v.wrong(0, "definitions", fmt.Sprintf("event store %q", eventStore), "%v", err)
		}
	}
	if err := table.Each(ctx, v.db, schema.DefinitionTable, func(d schema.DefinitionRow) {
		v.looked()
		if d.EventStore != eventStore {
			compile()
			eventStore = d.EventStore
			all = nil
		}
		all = append(all, d.Definition)
	}); err != nil {
		return err
	}
	compile()
	return table.Each(ctx, v.db, schema.TriggerTable, func(t schema.TriggerRow) {
		if _, err := new(jsonschema.Loader).Load(t.Schema); err != nil {
			v.wrong(0, "trigger_schema", fmt.Sprintf("trigger %q of event store %q", t.ID, t.EventStore), "%v", err)
		}
	})
}
