package verify

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/jsonschema"
	"github.com/countersign/countersign/store/engine/internal/events"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/seal"
	"github.com/countersign/countersign/store/engine/internal/table"
)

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
			if !v.types[fmt.Sprintf("type/%s\x00%s\x00%d", s.Namespace.EventStore, e.Type, e.Generation)] {
				v.wrong(key, "event_type", what, "generation %d of type %q is not registered", e.Generation, e.Type)
			}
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

// observers verifies the observers of sequences.
func (v *verifier) observers(ctx context.Context, first, last int64) error {
	partitions, skips := table.NewScan(schema.PartitionTable, first), table.NewScan(schema.SkipTable, first)
	return parents(ctx, v, schema.ObserverTable, first, last, func(key int64, o *schema.ObserverRow) error {
		name := fmt.Sprintf("observer %q of %+v", o.State.Key.Name, o.State.Key.Sequence)
		if tail := v.tails[o.State.Key.Sequence]; o.State.Next > tail {
			v.wrong(key, "observer_past_end", name, "its cursor is at %d, and the next number is %d", o.State.Next, tail)
		}
		err := together(ctx, v, partitions, key, func(p *schema.PartitionRow) {
			if p.From > o.State.Next && p.From > v.tails[o.State.Key.Sequence] {
				v.wrong(key, "partition_past_end", fmt.Sprintf("%s, partition %q", name, p.Source), "it begins at %d", p.From)
			}
		})
		if err == nil {
			err = together(ctx, v, skips, key, func(*schema.PartitionRow) {})
		}
		return err
	})
}

// definitions verifies that event types, constraints and triggers can be used.
func (v *verifier) definitions(ctx context.Context) error {
	all := map[string]eventlog.Definitions{}
	if err := table.Each(ctx, v.db, schema.DefinitionTable, func(d schema.DefinitionRow) {
		v.looked()
		one := all[d.EventStore]
		one.All = append(one.All, d.Definition)
		all[d.EventStore] = one
	}); err != nil {
		return err
	}
	for name, d := range all {
		if _, err := eventrules.Compile(d); err != nil {
			v.wrong(0, "definitions", fmt.Sprintf("event store %q", name), "%v", err)
		}
	}
	return table.Each(ctx, v.db, schema.TriggerTable, func(t schema.TriggerRow) {
		if _, err := new(jsonschema.Loader).Load(t.Schema); err != nil {
			v.wrong(0, "trigger_schema", fmt.Sprintf("trigger %q of event store %q", t.ID, t.EventStore), "%v", err)
		}
	})
}
