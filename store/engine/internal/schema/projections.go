package schema

import (
	"encoding/binary"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/store/engine/internal/table"
)

type (
	// A CheckpointRow has what a projection has made of one owner.
	CheckpointRow struct {
		Projection string
		Owner      string // its id
		Through    uint64
		Version    uint64
		Entries    []byte
		SavedAt    time.Time
	}

	// A LatestRow is a value that newer ones replace.
	LatestRow struct {
		Owner int64
		durable.LatestValue
		CommittedAt time.Time
	}
)

// The tables of projections.
var (
	CheckpointTable = table.New("checkpoints", func(r *CheckpointRow) []table.Column {
		return []table.Column{
			table.Key("projection", &r.Projection).Max(projectionBytes),
			table.Key("owner_id", &r.Owner).Max(durable.MaxOwnerBytes),
			table.Required("through", &r.Through),
			table.Required("version", &r.Version),
			table.Required("entries", &r.Entries),
			table.Required("saved_at", &r.SavedAt),
		}
	})
	LatestTable = table.New("latest_values", func(r *LatestRow) []table.Column {
		return []table.Column{
			table.Key("owner_key", &r.Owner),
			table.Key("name", &r.Name).Max(idBytes),
			table.Required("position", &r.Position),
			table.Required("schema_version", &r.Payload.SchemaVersion),
			table.Required("codec_version", &r.Payload.CodecVersion),
			table.Required("bytes", &r.Payload.Bytes).Max(durable.MaxPayloadBytes),
			table.Required("committed_at", &r.CommittedAt),
		}
	})
)

// EncodeEntries writes each text with its length. JSON would change texts that are not UTF-8.
func EncodeEntries(all []proof.Entry) []byte {
	b := []byte{}
	for _, e := range all {
		for _, text := range []string{e.EntityID, e.Value} {
			b = append(binary.AppendUvarint(b, uint64(len(text))), text...)
		}
	}
	return b
}

// DecodeEntries reads what [EncodeEntries] has written.
func DecodeEntries(b []byte) []proof.Entry {
	all := []proof.Entry{}
	next := func() string {
		length, n := binary.Uvarint(b)
		if n <= 0 || length > uint64(len(b)-n) { // damaged: the projection will differ from its history
			b = nil
			return ""
		}
		text := string(b[n:][:length])
		b = b[n:][length:]
		return text
	}
	for len(b) > 0 {
		all = append(all, proof.Entry{EntityID: next(), Value: next()})
	}
	return all
}

// SizeOfEntries returns the bytes of all ids and values.
func SizeOfEntries(all []proof.Entry) (size int) {
	for _, e := range all {
		size += len(e.EntityID) + len(e.Value)
	}
	return size
}

// StateProjection is the name under which [CheckpointTable] has the state checkpoints of hosts. They are there, and look like those of a
// projection with one entry, so they need no table of their own.
const StateProjection = "countersign:states"

// StateKey returns the key of an owner's state checkpoint.
func StateKey(owner string) CheckpointRow {
	return CheckpointRow{Projection: StateProjection, Owner: owner}
}

// NewStateRow returns the row of a state checkpoint.
func NewStateRow(c durable.StateCheckpoint, now time.Time) CheckpointRow {
	entries := EncodeEntries([]proof.Entry{{EntityID: "state", Value: string(c.Data)}})
	return CheckpointRow{Projection: StateProjection, Owner: c.Owner, Through: c.Position, Version: 1, Entries: entries, SavedAt: now}
}

// State returns the checkpoint that [NewStateRow] has got. Of a damaged row it can have any data.
func (r CheckpointRow) State() durable.StateCheckpoint {
	c := durable.StateCheckpoint{Owner: r.Owner, Position: r.Through}
	if entries := DecodeEntries(r.Entries); len(entries) > 0 && entries[0].Value != "" {
		c.Data = []byte(entries[0].Value)
	}
	return c
}
