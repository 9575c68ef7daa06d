package schema

import (
	"time"

	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/engine/internal/table"
)

type (
	// An EventStoreRow has the revisions of the definitions of an event store.
	EventStoreRow struct {
		Name        string
		Revision    uint64
		Constraints uint64
		ChangedAt   time.Time // the revision alone does not tell definitions apart after a restore
	}

	// A DefinitionRow is an event type or a constraint.
	DefinitionRow struct {
		EventStore string
		eventlog.Definition
	}
)

// The tables and common queries of event types and constraints.
var (
	EventStoreTable = table.New("event_stores", func(r *EventStoreRow) []table.Column {
		return []table.Column{
			table.Key("event_store", &r.Name).Max(idBytes),
			table.Required("revision", &r.Revision),
			table.Required("constraints", &r.Constraints),
			table.Required("changed_at", &r.ChangedAt),
		}
	})
	DefinitionTable = table.New("definitions", func(r *DefinitionRow) []table.Column {
		return []table.Column{
			table.Key("event_store", &r.EventStore).Max(idBytes),
			table.Key("kind", &r.Kind).Max(definitionKindBytes),
			table.Key("name", &r.Name).Max(idBytes),
			table.Key("generation", &r.Generation),
			table.Required("body", &r.Body),
			table.Required("first_revision", &r.First),
			table.Required("changed_revision", &r.Changed),
		}
	})

	EventStoreByName = table.NewQuery(EventStoreTable, "event_store", "")
)

// The rows of a sequence begin with its key. It is not used again while the sequence
// exists.
type (
	// A SequenceRow has the end of a sequence. Appends lock it.
	SequenceRow struct {
		Key int64
		eventlog.Sequence
		eventrules.IndexState
	}

	// An EventRow is one event.
	EventRow struct {
		Sequence int64
		eventlog.Recorded
	}

	// A TagRow finds an event by one of its tags.
	TagRow struct {
		Sequence int64
		Tag      []byte // its key
		Number   uint64
	}

	// A ClaimRow says that a source holds a value of a unique constraint.
	ClaimRow struct {
		Sequence int64
		eventrules.Claim
	}
)

// The tables and common queries of the event log.
var (
	SequenceTable = table.New("sequences", func(r *SequenceRow) []table.Column {
		return []table.Column{
			table.Key("sequence_key", &r.Key),
			table.Required("event_store", &r.Namespace.EventStore).Max(idBytes),
			table.Required("namespace", &r.Namespace.Name).Max(idBytes),
			table.Required("name", &r.Name).Max(idBytes),
			table.Required("next", &r.Next),
			table.Required("indexed", &r.Indexed),
			table.Required("building", &r.Building),
			table.Required("through", &r.Through),
		}
	},
		table.Index{Name: "sequences_name", Columns: "event_store namespace name", Unique: true})
	EventTable = table.New("events", func(r *EventRow) []table.Column {
		return []table.Column{
			table.Key("sequence_key", &r.Sequence),
			table.Key("number", &r.Number),
			table.Required("type", &r.Type).Max(idBytes),
			table.Required("generation", &r.Generation),
			table.Required("source", &r.Source).Max(idBytes),
			table.Optional("source_type", &r.SourceType).Max(idBytes),
			table.Optional("stream_type", &r.StreamType).Max(idBytes),
			table.Optional("stream_id", &r.StreamID).Max(idBytes),
			table.Optional("subject", &r.Subject).Max(idBytes),
			table.Optional("tags", &r.Tags).Max(tagsBytes),
			table.Required("content", &r.Content).Max(contentBytes),
			table.Required("occurred", &r.Occurred),
			table.Optional("correlation_id", &r.CorrelationID).Max(idBytes),
			table.Optional("causation_id", &r.CausationID).Max(idBytes),
			table.Optional("caused_by", &r.CausedBy).Max(idBytes),
		}
	},
		table.Index{Name: "events_type", Columns: "sequence_key type number"},
		table.Index{Name: "events_source", Columns: "sequence_key source number"},
		table.Index{Name: "events_source_type", Columns: "sequence_key source_type number"},
		table.Index{Name: "events_stream_type", Columns: "sequence_key stream_type number"},
		table.Index{Name: "events_stream_id", Columns: "sequence_key stream_id number"})
	TagTable = table.New("event_tags", func(r *TagRow) []table.Column {
		return []table.Column{
			table.Key("sequence_key", &r.Sequence),
			table.Key("tag", &r.Tag).Max(tagBytes),
			table.Key("number", &r.Number),
		}
	})
	// In one index a source holds one value, and a value has one holder.
	ClaimTable = table.New("claims", func(r *ClaimRow) []table.Column {
		return []table.Column{
			table.Key("sequence_key", &r.Sequence),
			table.Key("index_key", (*[32]byte)(&r.Index)),
			table.Key("source", &r.Source).Max(idBytes),
			table.Required("value_key", (*[32]byte)(&r.Value)),
			table.Required("number", &r.Number),
		}
	},
		table.Index{Name: "claims_value", Columns: "sequence_key index_key value_key", Unique: true})
	EffectReceiptTable = table.New("effect_receipts", func(r *receipt.Receipt) []table.Column {
		return []table.Column{
			table.Key("event_store", &r.Key.Namespace.EventStore).Max(idBytes),
			table.Key("namespace", &r.Key.Namespace.Name).Max(idBytes),
			table.Key("occurrence", &r.Key.Occurrence).Max(idBytes),
			table.Key("effect", &r.Key.Effect).Max(idBytes),
			table.Required("outcome", (*string)(&r.Outcome)).Max(wordBytes),
			table.Optional("sequence", &r.Sequence).Max(idBytes),
			table.Required("first", &r.First),
			table.Required("last", &r.Last),
			table.Optional("reasons", &r.Reasons).Max(reasonsBytes),
			table.Required("epoch", &r.Epoch),
			table.Required("recorded_at", &r.RecordedAt),
			table.Optional("response", &r.Response),
		}
	})

	SequenceByName   = table.NewQuery(SequenceTable, "event_store namespace name", "")
	SequencesIn      = table.NewQuery(SequenceTable, "event_store namespace", "", table.Locked)
	LockSequence     = table.With(SequenceByName, table.Locked)
	EffectReceiptsOf = table.NewQuery(EffectReceiptTable, "event_store namespace occurrence", "", table.Confirmed)
)

// Tail returns the end of the sequence. Its incarnation is the key, because a sequence that is
// created again has another one.
func (r SequenceRow) Tail() eventlog.Tail {
	return eventlog.Tail{Next: r.Next, Incarnation: uint64(r.Key)}
}
