package proof

import (
	"context"
	"fmt"
	"strconv"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
)

// A Health is the summary of a [Report].
type Health string

const (
	Healthy Health = "healthy" // at the frontier and correct
	Lagging Health = "lagging" // behind the frontier; AtOwnThrough tells whether it is correct so far
	Drifted Health = "drifted" // not behind, but wrong
)

// An AtOwnThrough says whether an observed projection is correct for its own position.
// So you can tell a projection that is only behind from one that is wrong too.
type AtOwnThrough string

const (
	AtOwnMatches AtOwnThrough = "matches"
	AtOwnDiffers AtOwnThrough = "differs"
	// AtOwnUnknown means that there is nothing to compare with: the position is after
	// the frontier, or before the checkpoint from which the rebuild started.
	AtOwnUnknown AtOwnThrough = "unknown"
)

// An Authority says which data may decide on an owner's commands.
type Authority string

// DurableOwner is the only authority: the owner's row, read in the transaction that
// commits.
const DurableOwner Authority = "durable_owner"

// A Report compares an observed projection with one that was rebuilt from the history.
// It is advisory and repairs nothing. To request a repair, commit a [RepairIntent].
type Report struct {
	Owner    string `json:"owner"`
	Frontier uint64 `json:"frontier"` // the last position of the history
	Lag      uint64 `json:"lag"`      // how many positions the observed projection is behind
	// Drift says that the entries or the version differ from the rebuilt projection at
	// the frontier. This is normal while the observed projection is behind. Whether it
	// is correct for its own position is in AtOwnThrough.
	Drift  bool   `json:"drift"`
	Health Health `json:"health"`

	AtOwnThrough        AtOwnThrough `json:"at_own_through"`
	FirstDifference     *Difference  `json:"first_difference,omitempty"` // nil if no entity is known to be wrong
	TransitionAuthority Authority    `json:"transition_authority"`       // always DurableOwner: never decide on a command with a report
	RepairEffectID      string       `json:"reconciliation_effect_id"`   // see [RepairEffectID]
	Rebuilt             Checkpoint   `json:"rebuilt"`                    // the correct projection at the frontier
}

// A Difference is the first entity, by its id, that is wrong in an observed projection. It is compared with what is
// correct for the position of that projection. A value is nil if the entity is not there.
type Difference struct {
	EntityID string  `json:"entity_id"`
	Correct  *string `json:"correct"`
	Observed *string `json:"observed"`
}

// difference copies the values, so that it shares no memory with the entries.
func difference(id string, correct, observed *Entry) *Difference {
	d := &Difference{EntityID: id}
	if correct != nil {
		value := correct.Value
		d.Correct = &value
	}
	if observed != nil {
		value := observed.Value
		d.Observed = &value
	}
	return d
}

func firstDifference(correct, observed []Entry) *Difference {
	for i := 0; ; i++ {
		switch {
		case i == len(correct) && i == len(observed):
			return nil
		case i == len(correct) || i < len(observed) && observed[i].EntityID < correct[i].EntityID:
			return difference(observed[i].EntityID, nil, &observed[i])
		case i == len(observed) || correct[i].EntityID < observed[i].EntityID:
			return difference(correct[i].EntityID, &correct[i], nil)
		case correct[i].Value != observed[i].Value:
			return difference(correct[i].EntityID, &correct[i], &observed[i])
		}
	}
}

// Reconcile compares an observed projection with one that it rebuilds from a base
// checkpoint and the steps after it. For a complete history, the base is the zero
// Checkpoint. The frontier is the position of the last step. If the observed projection
// is at a later position, it is Drifted, with Lag 0 and Drift set.
//
// If the owner id is malformed, the error is a [*countersign.MalformedError] or a
// [*countersign.LimitError]. If the base is corrupt, it is a [*CorruptCheckpointError].
// If a step can't be applied, it is a [*ProjectionError]. For an observed projection
// whose version is greater than its position, it is a [*CorruptCheckpointError] too.
// Anything else that is wrong with the observed projection is reported as drift.
//
// Reconcile reads and writes nothing. The report shares no memory with the arguments.
func Reconcile(owner string, base Checkpoint, suffix []Step, observed Checkpoint) (Report, error) {
	c, err := newComparison(owner, base, observed)
	if err != nil {
		return Report{}, err
	}
	for _, s := range suffix {
		if err := c.apply(s); err != nil {
			return Report{}, err
		}
	}
	return c.report(), nil
}

// ReconcileOwner is like [Reconcile], but reads the complete history of an
// [durable.EventHistory] owner from the store. It writes nothing. It reads the history in
// pages, so its memory grows only with the number of entities.
//
// The function facts returns the fact of an event, or nil if the event has none. The
// function observed reads the projection to compare. It is called before the history is
// read: so the observed projection can't be ahead of the history, and commits in the
// meantime only count as lag.
//
// It returns the errors of [Reconcile] and of the store, and wraps those of the two
// functions. For an owner in Snapshot mode the error is a [*NoHistoryError], and for a
// history with a gap a [*durable.CorruptImageError].
func ReconcileOwner(ctx context.Context, s durable.Store, owner string,
	facts func(durable.Record) (*Fact, error), observed func(context.Context) (Checkpoint, error)) (Report, error) {
	if err := durable.CheckOwner(owner); err != nil {
		return Report{}, err
	}
	for field, missing := range map[string]bool{"store": s == nil, "facts": facts == nil, "observed": observed == nil, "context": ctx == nil} {
		if missing {
			return Report{}, &countersign.MalformedError{Field: field, Reason: "is nil"}
		}
	}
	seen, err := observed(ctx)
	if err != nil {
		return Report{}, fmt.Errorf("proof: owner %q: the observed projection: %w", owner, err)
	}
	c, err := newComparison(owner, Checkpoint{}, seen)
	if err != nil {
		return Report{}, err
	}
	img, err := s.LoadOwner(ctx, durable.LoadOwner{Owner: owner, Parts: &durable.Parts{}})
	if err != nil {
		return Report{}, err
	}
	if img.Mode != durable.EventHistory || img.Erased {
		return Report{}, &NoHistoryError{Owner: owner, Mode: img.Mode}
	}
	err = eachRecord(ctx, s, img.Head, func(r durable.Record) error {
		fact, err := facts(r)
		if err != nil {
			return fmt.Errorf("proof: owner %q: the event at position %d: %w", owner, r.Position, err)
		}
		return c.apply(Step{Position: r.Position, Fact: fact})
	})
	if err != nil {
		return Report{}, err
	}
	return c.report(), nil
}

// eachRecord calls f for the records from position 1 to the head's position. Stored
// history never changes, so all pages together are consistent, even if other commits
// follow in the meantime.
func eachRecord(ctx context.Context, s durable.Store, head durable.Head, f func(durable.Record) error) error {
	corrupt := func(format string, args ...any) error {
		return &durable.CorruptImageError{Owner: head.Owner, Reason: durable.HistoryNotContiguous, Detail: fmt.Sprintf(format, args...)}
	}
	for at := uint64(0); at < head.Position; {
		limit := int(min(head.Position-at, durable.DefaultPageLimit))
		page, err := s.ReadHistory(ctx, durable.ReadHistory{Owner: head.Owner, After: at, Limit: limit})
		if err != nil {
			return err
		}
		if len(page) == 0 {
			return corrupt("the history ends at %d, the owner is at position %d", at, head.Position)
		}
		for _, r := range page[:min(limit, len(page))] {
			if r.Position != at+1 {
				return corrupt("the record at position %d follows position %d", r.Position, at)
			}
			if err := f(r); err != nil {
				return err
			}
			at = r.Position
		}
	}
	return nil
}

// RepairEffectID returns the id of the effect that requests a repair of an owner's
// projection at a frontier: reconcile/<owner>/<position>. Because the id is always the
// same, a repair that is requested twice adds only one effect to the outbox. See
// [RepairIntent].
func RepairEffectID(owner string, frontier uint64) string {
	return "reconcile/" + owner + "/" + strconv.FormatUint(frontier, 10)
}

// RepairIntent returns the effect that requests a repair of the reported projection. Its id is the report's
// RepairEffectID. Add it to the owner's next ordinary commit: in a [durable.Decision], as a [durable.EffectRequest] with this id. If you
// request the same repair again with the same payload, nothing is added.
//
// Each commit moves the owner's frontier, so the next report has another id. Request no other repair while an effect whose
// id begins with "reconcile/" and the owner's id is pending.
func RepairIntent(r Report, p durable.Payload) durable.Intent {
	return durable.Intent{ID: r.RepairEffectID, Payload: p.Clone()}
}

// A comparison rebuilds a projection step by step. When the rebuild is at the observed
// projection's position, it compares the two.
type comparison struct {
	owner    string
	rebuild  *projector
	observed Checkpoint
	at       AtOwnThrough
	first    *Difference
}

func newComparison(owner string, base, observed Checkpoint) (*comparison, error) {
	if err := durable.CheckOwner(owner); err != nil {
		return nil, err
	}
	rebuild, err := newProjector(base)
	if err != nil {
		return nil, fmt.Errorf("base: %w", err)
	}
	if err := observed.checkVersion(); err != nil {
		return nil, fmt.Errorf("observed projection: %w", err)
	}
	c := &comparison{owner: owner, rebuild: rebuild, observed: observed, at: AtOwnUnknown}
	c.compareAtOwn()
	return c, nil
}

func (c *comparison) apply(s Step) error {
	if err := c.rebuild.Apply(s); err != nil {
		return err
	}
	c.compareAtOwn()
	return nil
}

// compareAtOwn compares the projections if the rebuild is at the observed position.
func (c *comparison) compareAtOwn() {
	if c.rebuild.Through() != c.observed.Through {
		return
	}
	correct := c.rebuild.Checkpoint()
	if c.at = AtOwnDiffers; correct.sameContent(c.observed) {
		c.at = AtOwnMatches
	}
	c.first = firstDifference(correct.Entries, c.observed.Entries)
}

func (c *comparison) report() Report {
	rebuilt := c.rebuild.Checkpoint()
	r := Report{
		Owner:               c.owner,
		Frontier:            rebuilt.Through,
		Drift:               !rebuilt.sameContent(c.observed),
		Health:              Healthy,
		AtOwnThrough:        c.at,
		FirstDifference:     c.first,
		TransitionAuthority: DurableOwner,
		RepairEffectID:      RepairEffectID(c.owner, rebuilt.Through),
		Rebuilt:             rebuilt,
	}
	switch {
	case c.observed.Through < r.Frontier:
		r.Lag = r.Frontier - c.observed.Through
		r.Health = Lagging
	case c.observed.Through > r.Frontier:
		// There is no event at the observed position. That is drift, even if the
		// content is equal.
		r.Drift = true
		r.Health = Drifted
	case r.Drift:
		r.Health = Drifted
	}
	return r
}

// NoHistoryError says that an owner has no complete history to rebuild a projection
// from: it is in Snapshot mode, or was erased. It matches [countersign.ErrRefused].
type NoHistoryError struct {
	Owner string
	Mode  durable.Mode
}

func (e *NoHistoryError) Error() string {
	if e.Mode == durable.EventHistory {
		return fmt.Sprintf("proof: owner %q was erased", e.Owner)
	}
	return fmt.Sprintf("proof: owner %q: mode %s keeps no complete history", e.Owner, e.Mode)
}

// Is reports whether target is the error's kind.
func (e *NoHistoryError) Is(target error) bool { return target == countersign.ErrRefused }
