package proof

import (
	"fmt"
	"maps"
	"slices"

	"github.com/countersign/countersign"
)

// A FactType says how a fact changes its entity.
type FactType string

const (
	Create  FactType = "create"  // the entity must not exist
	Amend   FactType = "amend"   // the entity must exist
	Retract FactType = "retract" // deletes the entity, which must exist
)

// A Fact is the change that one event makes to one entity of a projection.
type Fact struct {
	Type     FactType
	EntityID string // not empty
	Value    string // of create and amend; empty with retract
}

// A Step is a position and its fact. If Fact is nil, the event at the position doesn't
// change the projection: the checkpoint's position advances, but its version doesn't.
type Step struct {
	Position uint64
	Fact     *Fact
}

// Project applies steps to a checkpoint and returns the new checkpoint. To project a
// whole history, start from the zero Checkpoint. You get the same result if you
// continue from any valid checkpoint in between. The entries of the result are never
// nil.
//
// If the checkpoint is corrupt, the error is a [*CorruptCheckpointError]. If a step is
// at the wrong position, or its fact doesn't fit the entities, it is a
// [*ProjectionError]. The result shares no memory with the arguments.
func Project(from Checkpoint, suffix []Step) (Checkpoint, error) {
	p, err := newProjector(from)
	if err != nil {
		return Checkpoint{}, err
	}
	for _, s := range suffix {
		if err := p.Apply(s); err != nil {
			return Checkpoint{}, err
		}
	}
	return p.Checkpoint(), nil
}

// A projector applies steps one at a time. Its memory grows with the number of entities, and not with the history.
type projector struct {
	through uint64
	version uint64
	values  map[string]string // by entity id
}

// newProjector returns a projector that continues from a checkpoint. If that is
// corrupt, the error is a [*CorruptCheckpointError].
func newProjector(from Checkpoint) (*projector, error) {
	if err := from.Validate(); err != nil {
		return nil, err
	}
	p := &projector{through: from.Through, version: from.ProjectionVersion, values: make(map[string]string, len(from.Entries))}
	for _, e := range from.Entries {
		p.values[e.EntityID] = e.Value
	}
	return p, nil
}

// Through returns the position of the last step.
func (p *projector) Through() uint64 {
	return p.through
}

// Apply applies the step at the next position. It returns a [*ProjectionError] and
// changes nothing if the step is at another position, if its fact is malformed, if it
// creates an entity that exists, or if it amends or retracts one that doesn't.
func (p *projector) Apply(s Step) error {
	if err := p.check(s); err != nil {
		return err
	}
	p.through = s.Position
	if s.Fact == nil {
		return nil
	}
	p.version++
	if s.Fact.Type == Retract {
		delete(p.values, s.Fact.EntityID)
		return nil
	}
	if p.values == nil {
		p.values = make(map[string]string)
	}
	p.values[s.Fact.EntityID] = s.Fact.Value
	return nil
}

// check returns a [*ProjectionError] if the step can't be applied.
func (p *projector) check(s Step) error {
	refused := func(reason ProjectionReason, format string, args ...any) error {
		return &ProjectionError{Position: s.Position, Reason: reason, Detail: fmt.Sprintf(format, args...)}
	}
	switch next := p.through + 1; {
	case s.Position > countersign.MaxInteger:
		return refused(StepInteger, "it is above 2^63-1")
	case s.Position > next:
		return refused(StepGap, "the next position is %d", next)
	case s.Position < next:
		return refused(StepRepeat, "the next position is %d", next)
	case s.Fact == nil:
		return nil
	}
	f := *s.Fact
	if f.EntityID == "" {
		return refused(FactMalformed, "the entity has no name")
	}
	_, exists := p.values[f.EntityID]
	switch f.Type {
	case Create:
		if exists {
			return refused(EntityExists, "create of %q", f.EntityID)
		}
		return nil
	case Retract:
		if f.Value != "" {
			return refused(FactMalformed, "retract of %q has a value", f.EntityID)
		}
	case Amend:
	default:
		return refused(FactMalformed, "unknown type %.40q", string(f.Type))
	}
	if !exists {
		return refused(EntityMissing, "%s of %q", f.Type, f.EntityID)
	}
	return nil
}

// Checkpoint returns the current checkpoint. Its entries are never nil, and later steps
// don't change them.
func (p *projector) Checkpoint() Checkpoint {
	c := Checkpoint{Through: p.through, ProjectionVersion: p.version, Entries: make([]Entry, 0, len(p.values))}
	for _, id := range slices.Sorted(maps.Keys(p.values)) {
		c.Entries = append(c.Entries, Entry{EntityID: id, Value: p.values[id]})
	}
	return c
}

// A ProjectionReason says why a step was refused.
type ProjectionReason string

const (
	StepInteger   ProjectionReason = "integer"        // a position above 2^63-1
	StepGap       ProjectionReason = "gap"            // positions are missing before this one
	StepRepeat    ProjectionReason = "repeat"         // the position was applied before
	FactMalformed ProjectionReason = "malformed_fact" // an unknown type, no name, or a retract with a value
	EntityExists  ProjectionReason = "entity_exists"  // create, but the entity exists
	EntityMissing ProjectionReason = "entity_missing" // amend or retract, but the entity doesn't exist
)

// ProjectionError says that a step can't be applied after the steps before it. The
// history is corrupt, or was read in the wrong order. It matches
// [countersign.ErrRefused].
type ProjectionError struct {
	Position uint64 // of the step
	Reason   ProjectionReason
	Detail   string
}

func (e *ProjectionError) Error() string {
	return fmt.Sprintf("proof: position %d can't be projected (%s): %s", e.Position, e.Reason, e.Detail)
}

// Is reports whether target is the error's kind.
func (e *ProjectionError) Is(target error) bool { return target == countersign.ErrRefused }

// An Entry is the value of one entity in a projection.
type Entry struct {
	EntityID string `json:"entity_id"`
	Value    string `json:"value"`
}

// A Checkpoint is the state of a projection and the last position of the history that
// it includes. The zero Checkpoint is the state before the first event.
//
// Checkpoints are advisory. Never take a position, a fence or a state from one to
// decide on a command.
type Checkpoint struct {
	Through           uint64  `json:"through"`            // the last position that is included
	ProjectionVersion uint64  `json:"projection_version"` // the number of facts that are included
	Entries           []Entry `json:"entries"`            // the full state, sorted by entity id, byte by byte
}

// Equal reports whether both checkpoints have the same position, version and entries.
// Nil and empty Entries are equal.
func (c Checkpoint) Equal(d Checkpoint) bool { return c.Through == d.Through && c.sameContent(d) }

// sameContent is like Equal, but ignores the position.
func (c Checkpoint) sameContent(d Checkpoint) bool {
	return c.ProjectionVersion == d.ProjectionVersion && slices.Equal(c.Entries, d.Entries)
}

// Validate returns a [*CorruptCheckpointError] if no sequence of facts can lead to this
// checkpoint.
func (c Checkpoint) Validate() error {
	if err := c.checkVersion(); err != nil {
		return err
	}
	if uint64(len(c.Entries)) > c.ProjectionVersion {
		return c.corrupt(EntriesPastVersion, "%d entries at version %d", len(c.Entries), c.ProjectionVersion)
	}
	for i, e := range c.Entries {
		if e.EntityID == "" {
			return c.corrupt(EntryWithoutName, "entry %d", i)
		}
		if i > 0 && e.EntityID <= c.Entries[i-1].EntityID {
			return c.corrupt(EntryOrder, "entry %q follows %q", e.EntityID, c.Entries[i-1].EntityID)
		}
	}
	return nil
}

// checkVersion validates all but the entries. [Reconcile] uses it for an observed
// projection, whose entries may be wrong.
func (c Checkpoint) checkVersion() error {
	switch {
	case c.Through > countersign.MaxInteger:
		return c.corrupt(CheckpointInteger, "it is above 2^63-1")
	case c.ProjectionVersion > c.Through:
		return c.corrupt(VersionPastThrough, "version %d", c.ProjectionVersion)
	}
	return nil
}

func (c Checkpoint) corrupt(reason CheckpointReason, format string, args ...any) error {
	return &CorruptCheckpointError{Through: c.Through, Reason: reason, Detail: fmt.Sprintf(format, args...)}
}

// A CheckpointReason says which rule a checkpoint breaks.
type CheckpointReason string

const (
	CheckpointInteger  CheckpointReason = "integer"              // a position above 2^63-1
	VersionPastThrough CheckpointReason = "version_past_through" // more facts than positions
	EntriesPastVersion CheckpointReason = "entries_past_version" // more entities than facts
	EntryWithoutName   CheckpointReason = "entry_without_name"
	EntryOrder         CheckpointReason = "entry_order" // unsorted, or an entity twice
)

// CorruptCheckpointError says that no sequence of facts can lead to a checkpoint. Don't
// continue a projection from it. It matches [countersign.ErrRefused].
type CorruptCheckpointError struct {
	Through uint64 // the checkpoint's position
	Reason  CheckpointReason
	Detail  string
}

func (e *CorruptCheckpointError) Error() string {
	return fmt.Sprintf("proof: corrupt checkpoint at position %d (%s): %s", e.Through, e.Reason, e.Detail)
}

// Is reports whether target is the error's kind.
func (e *CorruptCheckpointError) Is(target error) bool { return target == countersign.ErrRefused }
