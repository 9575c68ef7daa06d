package outbox

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/store/internal/group"
)

var (
	// These are not [schema.LockOwner], whose rows would be cached. Millions of reserved owners would push out all
	// others.
	lockToSettle       = table.With(schema.LockOwner)
	lockToSettleIfFree = table.With(lockToSettle, table.SkipLocked)
	receiptIDs         = table.With(schema.ReceiptByID, table.Show("owner_key receipt_id"))
)

// SettleEffects implements [relay.Store].
func (r *Relays) SettleEffects(ctx context.Context, req relay.SettleEffects) (relay.Settled, error) {
	if err := r.check(ctx, req.Check()); err != nil {
		return relay.Settled{}, err
	}
	req.Results = slices.Clone(req.Results)
	s := &settlement{request: req, isOptimistic: r.batcher.IsRemote()}
	err := r.batcher.Execute(ctx, s)
	finishSettlement(ctx, r, req, s, err)
	if err != nil {
		return relay.Settled{}, err
	}
	return relay.Settled{Settlement: r.settlement}, nil
}

// SettleMany is [Relays.SettleEffects] for many owners in one transaction, which waits for no lock. It returns a
// verdict for each request. That is a [*store.BusyError] if another transaction holds the owner, or if the owner is
// gone. given has the publications of each request's lease, which saves a read.
func SettleMany(ctx context.Context, r *Relays, requests []relay.SettleEffects, given [][]relay.Publication) (verdicts []error, err error) {
	all := make([]*settlement, len(requests))
	for i, req := range requests {
		if err := r.check(ctx, req.Check()); err != nil {
			return nil, err
		}
		all[i] = &settlement{request: req, given: given[i], isOptimistic: r.batcher.IsRemote()}
	}
	if len(all) == 0 {
		return nil, nil
	}
	err = r.change(ctx, "settle", func(ctx context.Context, tx driver.Tx) error { return settle(ctx, tx, lockToSettleIfFree, all) })
	if err != nil {
		return nil, err
	}
	verdicts = make([]error, len(all))
	for i, s := range all {
		verdicts[i] = s.Err
		finishSettlement(ctx, r, s.request, s, s.Err)
	}
	return verdicts, nil
}

// finishSettlement follows the transaction. After an error it does not read s, which a batch may still use.
func finishSettlement(ctx context.Context, r *Relays, req relay.SettleEffects, s *settlement, err error) {
	wakesRelays := false
	switch _, isLost := errors.AsType[*relay.LeaseLostError](err); {
	case isLost:
		wakesRelays = r.isolation.leave(req.Lease, nil)
	case err != nil:
		return
	case req.Renew > 0:
		r.isolation.renew(req.Lease, s.owner.Lease.At)
	default:
		wakesRelays = r.isolation.leave(req.Lease, r.settlement) || s.owner.DueKind != ""
	}
	if err == nil {
		r.reportParks(ctx, req.Logger, s.parks)
	}
	if wakesRelays {
		r.changed(ownerrows.EffectsNotice)
	}
}

// A settlement is a request of a relay, and its result.
type settlement struct {
	group.Ticket
	request relay.SettleEffects
	given   []relay.Publication // of its lease, or nil

	// isOptimistic leaves out the look for receipts that have the ids of the results. A queued effect has no receipt,
	// so its id is taken only if a user has given it to the receipt of another effect. Then the insert fails, and the
	// driver repeats the transaction, which looks.
	isOptimistic bool

	txn.Outcome
	owner *settledOwner // nil if it was not locked
	parks []parkReport
}

// Partition implements [txn.Request].
func (s *settlement) Partition() string { return s.request.Owner }

// LockName implements [txn.Request].
func (s *settlement) LockName() string { return s.request.Owner }

// Bytes implements [group.Member].
func (s *settlement) Bytes() int { return 0 }

// UnknownOutcome implements [group.Member].
func (s *settlement) UnknownOutcome(err error) error {
	return &relay.UnknownOutcomeError{Op: "settle", Err: err}
}

func settleBatch(ctx context.Context, tx driver.Tx, all []*settlement) error {
	return settle(ctx, tx, lockToSettle, all)
}

// settle is the body of a transaction. It records the results, and decides which relay can claim each owner next.
func settle(ctx context.Context, tx driver.Tx, lock *table.Query[schema.OwnerRow], all []*settlement) error {
	owners, err := lockSettled(ctx, tx, lock, all)
	if err != nil {
		return err
	}
	if err := readRuns(ctx, tx, owners, all); err != nil {
		return err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return err
	}
	w := newEffectWrites(now)
	results := 0
	for _, s := range all {
		results += len(s.request.Results)
	}
	w.receipts.Grow(results)
	for _, s := range all {
		switch {
		case s.owner != nil:
			s.decide(w)
		case lock.Skip:
			s.Err = &store.BusyError{}
		default:
			s.Err = &relay.LeaseLostError{Lease: s.request.Lease}
		}
	}
	if err := w.write(ctx, tx); err != nil {
		return err
	}
	return routeSettled(ctx, tx, owners, w.now)
}

// lockSettled gives each settlement its owner, and returns the owners by their keys.
func lockSettled(ctx context.Context, tx driver.Tx, lock *table.Query[schema.OwnerRow], all []*settlement) (map[int64]*settledOwner, error) {
	locked := table.Find(lock)
	locked.Eager = !lock.Skip
	byID := make(map[string]*settledOwner, len(all))
	for _, s := range all {
		if _, isAsked := byID[s.request.Owner]; !isAsked {
			byID[s.request.Owner] = nil
			locked.Add(schema.OwnerRow{ID: s.request.Owner})
		}
	}
	if err := tx.Read(ctx, &locked.Read); err != nil {
		return nil, err
	}
	owners := make(map[int64]*settledOwner, len(byID))
	rows := make([]settledOwner, locked.Found.Len())
	for i := range rows {
		o := &rows[i]
		o.OwnerRow = locked.Row(i)
		owners[o.Key], byID[o.ID] = o, o
	}
	for _, s := range all {
		s.Outcome = txn.Outcome{}
		s.owner = byID[s.request.Owner]
		s.parks = nil
	}
	return owners, nil
}

// decide compares the lease, and records the results. It parks an effect whose id another effect's receipt has.
func (s *settlement) decide(w *effectWrites) {
	o, req := s.owner, s.request
	var other durable.Effect
	failed := o.find(req.Failed + req.Interrupted)
	if failed != nil {
		other = failed.effect()
	}
	lease, err := relayrules.Settle(&o.Lease, req, other, w.now)
	if s.Err = err; err != nil {
		return
	}
	s.HasWrites = true
	o.Lease = lease
	o.isSettled = true
	if len(req.Results) > 0 {
		distrustGiven(&o.OwnerRow)
	}
	park := func(e *effectState, reason string) {
		if e.Phase == schema.EffectQueued {
			s.parks = append(s.parks, w.park(&o.OwnerRow, e.effect(), reason))
			e.Phase = schema.EffectParked
		}
	}
	for _, result := range req.Results {
		switch e := o.find(result.EffectID); {
		case e == nil || e.Phase == 0: // it has a receipt
		case slices.Contains(o.takenIDs, e.ID):
			park(e, (&durable.IdentityConflictError{Kind: durable.ReceiptIdentity, Owner: o.ID, ID: e.ID}).Error())
		default:
			w.end(&o.OwnerRow, e.effect(), e.ID, result)
			e.Phase = 0
		}
	}
	if failed != nil && req.Failed != "" && req.Park {
		park(failed, lease.LastError)
	}
}

// routeSettled writes the queue entries. It reads only for the owners whose runs don't show their next effect.
func routeSettled(ctx context.Context, tx driver.Tx, owners map[int64]*settledOwner, now time.Time) error {
	var unknown []schema.OwnerRow
	for _, o := range owners {
		if _, isKnown := o.firstQueued(); o.isSettled && !isKnown {
			unknown = append(unknown, o.OwnerRow)
		}
	}
	behindRuns, err := ReadFirstQueued(ctx, tx, unknown)
	if err != nil {
		return err
	}
	entries := table.Update(schema.OwnerTable, ownerrows.SetQueueEntry)
	table.Grow(&entries.Write, len(owners))
	for _, key := range slices.Sorted(maps.Keys(owners)) {
		o := owners[key]
		if !o.isSettled {
			continue
		}
		first, isKnown := o.firstQueued()
		if !isKnown {
			first = behindRuns[key].Effect
		}
		if o.Route(first, now) && o.Lease.Relay == "" {
			tx.Notify(ownerrows.EffectsNotice)
		}
		if o.DueKind == "" && o.Lease.Relay == "" { // the next effect inherits no delay
			o.Lease = relayrules.OwnerLease{Epoch: o.Lease.Epoch, Through: o.Lease.Through}
		}
		entries.Add(o.OwnerRow)
	}
	return tx.Write(ctx, entries.Write)
}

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
