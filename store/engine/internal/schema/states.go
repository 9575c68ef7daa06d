package schema

import (
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
)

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
