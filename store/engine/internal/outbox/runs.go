package outbox

import (
	"context"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var runOf = table.With(queuedStates, table.Show("owner_key effect_id accepted_at kind"))

// A settledOwner is an owner that a settlement has locked, and what it has read under that lock.
//
// The results of a settlement are nearly always the owner's first queued effects: its run. So one range of the index
// has them, which costs less than a look-up for each. The range is longer than the results, and so also tells which
// effect is next. That saves a second read after the receipts are written.
type settledOwner struct {
	schema.OwnerRow
	run      []effectState // their phases follow the decisions
	isWhole  bool          // the owner has no other queued effects
	others   []effectState // that requests name
	takenIDs []string      // of receipts

	isSettled bool
}

// An effectState is what a settlement needs of an effect's row, which is four times as large.
type effectState struct {
	ID, Kind   string
	AcceptedAt uint64
	Phase      schema.EffectPhase
	notBefore  *time.Time // nil in a run, whose effects have no timers
}

func (e *effectState) effect() durable.Effect {
	effect := durable.Effect{ID: e.ID, Kind: e.Kind, AcceptedAt: e.AcceptedAt}
	if e.notBefore != nil {
		effect.NotBefore = *e.notBefore
	}
	return effect
}

// find returns an effect that a request names, or nil if it doesn't exist.
func (o *settledOwner) find(id string) *effectState {
	for _, rows := range [][]effectState{o.run, o.others} {
		for i := range rows {
			if rows[i].ID == id {
				return &rows[i]
			}
		}
	}
	return nil
}

// firstQueued returns the zero value if no effect is left. isKnown is false if the run is too short to tell.
func (o *settledOwner) firstQueued() (first durable.Effect, isKnown bool) {
	for i := range o.run {
		if o.run[i].Phase == schema.EffectQueued {
			return o.run[i].effect(), true
		}
	}
	return durable.Effect{}, o.isWhole
}

// takeGivenRun fills in the run of a key from what its relay was given, if all of that is known to be still queued. It
// reports whether it has. That holds while no message of the key may have been published before: see [distrustGiven].
func (o *settledOwner) takeGivenRun(epoch uint64, given []relay.Publication) bool {
	if !o.IsReserved() || len(given) == 0 || o.Lease.Relay == "" || o.Lease.Epoch != epoch || o.Lease.Through > 0 {
		return false
	}
	o.run = make([]effectState, len(given))
	for i := range given {
		e := &given[i].Effect
		o.run[i] = effectState{ID: e.ID, Kind: e.Kind, AcceptedAt: e.AcceptedAt, Phase: schema.EffectQueued}
	}
	o.isWhole = o.Position == o.Lease.Given
	return true
}

// distrustGiven makes the settlement of a key read its run. Call it when messages end or are queued while a lease goes
// on. The first message of a leased key has been given to a relay or has ended, so it is true that it may have been
// published.
func distrustGiven(owner *schema.OwnerRow) {
	if owner.IsReserved() && owner.Lease.Relay != "" {
		owner.Lease.Through = max(owner.Lease.Through, 1)
	}
}

// readRuns reads the effects that settlements name, and the receipts that have their ids.
func readRuns(ctx context.Context, tx driver.Tx, owners map[int64]*settledOwner, all []*settlement) error {
	runs := table.Find(runOf)
	taken := table.Find(receiptIDs)
	isAsked := make(map[int64]bool, len(owners))
	for _, s := range all {
		o := s.owner
		if o == nil || o.takeGivenRun(s.request.Epoch, s.given) {
			continue
		}
		if !isAsked[o.Key] {
			isAsked[o.Key] = true
			runs.Add(schema.EffectRow{Owner: o.Key, Phase: schema.EffectQueued})
		}
		runs.Limit = max(runs.Limit, len(s.request.Results)+2) // the effect that has failed, and the next one
		for _, result := range s.request.Results {
			if !s.isOptimistic && !o.IsReserved() {
				taken.Add(schema.ReceiptRow{Owner: o.Key, Receipt: durable.Receipt{ID: result.EffectID}})
			}
		}
		s.isOptimistic = false
	}
	if len(isAsked) == 0 {
		return nil
	}
	if err := tx.Read(ctx, &runs.Read, &taken.Read); err != nil {
		return err
	}
	states := make([]effectState, 0, runs.Found.Len())
	for row := range runs.Each { // those of one owner follow each other
		o := owners[row.Owner]
		states = append(states, effectState{ID: row.ID, Kind: row.Kind, AcceptedAt: row.AcceptedAt, Phase: schema.EffectQueued})
		o.run = states[len(states)-len(o.run)-1:]
	}
	for key := range isAsked {
		owners[key].isWhole = len(owners[key].run) < runs.Limit
	}
	for row := range taken.Each {
		owners[row.Owner].takenIDs = append(owners[row.Owner].takenIDs, row.ID)
	}
	return readOthers(ctx, tx, owners, all)
}

// readOthers looks up the effects that settlements name, and that are in no run.
func readOthers(ctx context.Context, tx driver.Tx, owners map[int64]*settledOwner, all []*settlement) error {
	others := table.Find(effectStates)
	for _, s := range all {
		ask := func(id string) {
			if s.owner != nil && id != "" && s.owner.find(id) == nil {
				others.Add(effectOf(s.owner.Key, id))
			}
		}
		for _, result := range s.request.Results {
			ask(result.EffectID)
		}
		ask(s.request.Failed + s.request.Interrupted)
	}
	if others.LookUps.Len() == 0 {
		return nil
	}
	err := tx.Read(ctx, &others.Read)
	for row := range others.Each {
		o := owners[row.Owner]
		o.others = append(o.others, effectState{row.ID, row.Kind, row.AcceptedAt, row.Phase, &row.NotBefore})
	}
	return err
}
