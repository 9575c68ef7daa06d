package owners

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	ownerrules "github.com/countersign/countersign/durable/rules"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/relay"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/store/internal/group"
)

var (
	marksOf        = schema.MarkTable.Query("kind", "")
	relayLeasesOf  = schema.RelayLeaseTable.Query("kind", "").Show("owner_key kind at")
	allMarks       = schema.MarkTable.Query("", "at")
	allRelayLeases = schema.RelayLeaseTable.Query("", "at").Show("owner_key kind at")
	relayLeaseOf   = schema.RelayLeaseTable.Query("owner_key", "")
	ownerIfNotHeld = schema.OwnerTable.Query("owner_key", "").Locked().With(func(q *driver.Query) { q.Skip = true })
	ownerByKey     = schema.OwnerTable.Query("owner_key", "")
	queuedWhole    = schema.OutboxTable.Query("owner_key phase", "").With(func(q *driver.Query) { q.MaxBytes = durable.MaxPageBytes })
	queuedEffects  = schema.OutboxTable.Query("owner_key phase", "").Show("owner_key effect_id kind")
	delayedByID    = schema.EffectByID.Show("owner_key effect_id accepted_at kind not_before phase")
	effectsByID    = schema.EffectByID.With(func(q *driver.Query) { q.MaxBytes = durable.MaxPageBytes })
	parkedByID     = schema.ParkedTable.Query("owner_key effect_id", "")
	parkedAfter    = schema.ParkedTable.Query("", "parked_at owner_key effect_id")
	moveEffect     = schema.OutboxTable.Setting("phase accepted_at")
	firstQueued    = schema.OutboxTable.Query("owner_key phase", "").Show("owner_key effect_id kind committed_at")
	relayErrors    = schema.RelayLeaseTable.Query("", "at").Show("owner_key effect_id attempts last_error")
	parkedKinds    = schema.EffectByID.Show("kind phase")
)

// effectsNotice wakes relays.
const effectsNotice = "effects"

// markPeriod is how long the marks of an owner are the same, so that it has few of them.
const markPeriod = 10 * time.Minute

// marksFor returns the marks for the new effects of a commit.
func marksFor(owner int64, effects []schema.EffectRow, now time.Time) (marks []schema.MarkRow) {
	var first *schema.EffectRow
	for i, e := range effects {
		switch {
		case e.Phase == schema.EffectDelayed:
			marks = append(marks, schema.MarkRow{Kind: e.Kind, At: e.NotBefore.UnixMicro(), Owner: owner, Effect: e.ID})
		case e.Phase == schema.EffectQueued && (first == nil || e.ID < first.ID):
			first = &effects[i]
		}
	}
	if first != nil { // it is published first, so a relay for its kind must find the owner
		marks = append(marks, schema.MarkRow{Kind: first.Kind, At: now.Truncate(markPeriod).UnixMicro(), Owner: owner})
	}
	return marks
}

// Relays implements [relay.Store] and [relay.Operations]. A nil *Relays behaves like a closed store.
type Relays struct {
	db         driver.Driver
	batcher    *txn.Batcher[*relayRequest]
	settlement *countersign.Settlement // of a transaction, or nil
	changed    func(notice string)     // called after a change
	shared     *txn.Shared
	sweeps     sweeps
}

// NewRelays returns the outbox of a handle.
func NewRelays(h *txn.Handle) *Relays {
	return &Relays{
		db:         h.DB,
		batcher:    txn.NewBatcher(h, executeRelays(h.Rows)),
		settlement: h.Settlement,
		changed:    h.Changed,
		shared:     h.Shared,
	}
}

func (r *Relays) check(ctx context.Context, err error) error {
	return txn.CheckCall(ctx, r == nil, err)
}

// ClaimEffects implements [relay.Store].
func (r *Relays) ClaimEffects(ctx context.Context, req relay.ClaimEffects) ([]relay.Claimed, error) {
	if err := r.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	req.Owners = max(req.Owners, 1)
	return txn.UntilFound(ctx, r.db, r.shared, effectsNotice, req.Wait, func() ([]relay.Claimed, time.Duration, error) {
		return txn.InTurn(ctx, r.shared, effectsNotice, req.Wait, r.settlement != nil,
			func() ([]relay.Claimed, time.Duration, error) { return r.claim(ctx, req) })
	})
}

// A candidate is an owner that can have something to publish.
type candidate struct {
	owner int64
	marks []schema.MarkRow
}

// candidates returns owners that can have something to publish now, and how long it takes until others can. If the relay
// is for some kinds only, limit is for each of them.
func (r *Relays) candidates(ctx context.Context, kinds []string, limit int) (found []candidate, next time.Duration, err error) {
	marks, leases := marksOf.Find(), relayLeasesOf.Find()
	for _, kind := range kinds {
		marks.Add(schema.MarkRow{Kind: kind})
		leases.Add(schema.RelayLeaseRow{OwnerLease: relayrules.OwnerLease{Kind: kind}})
	}
	if len(kinds) == 0 {
		marks, leases = allMarks.Find(schema.MarkRow{At: -1}), allRelayLeases.Find(schema.RelayLeaseRow{OwnerLease: relayrules.OwnerLease{At: time.UnixMicro(-1)}})
	}
	marks.Limit, leases.Limit = limit, limit
	if err := r.db.Read(ctx, &marks.Read, &leases.Read); err != nil {
		return nil, 0, err
	}
	now, err := r.db.Now(ctx)
	if err != nil {
		return nil, 0, err
	}
	next = time.Hour
	places := map[int64]int{}
	due := func(owner int64, at time.Time) bool {
		if wait := at.Sub(now); wait > 0 {
			next = min(next, wait)
			return false
		}
		if _, known := places[owner]; !known {
			places[owner] = len(found)
			found = append(found, candidate{owner: owner})
		}
		return true
	}
	for row := range leases.Each {
		due(row.Owner, row.At)
	}
	for row := range marks.Each {
		if due(row.Owner, time.UnixMicro(row.At)) {
			s := &found[places[row.Owner]]
			s.marks = append(s.marks, row)
		}
	}
	return found, next, nil
}

const (
	maxCandidates = 10_000                // owners of a kind, if those before them are locked
	lockedPause   = 20 * time.Millisecond // about how long a relay waits if all owners are locked
)

// claim looks for owners, and only then begins a transaction.
func (r *Relays) claim(ctx context.Context, req relay.ClaimEffects) (claimed []relay.Claimed, next time.Duration, err error) {
	if err := r.sweepOtherKinds(ctx, req.Kinds); err != nil {
		return nil, 0, err
	}
	for limit := 4*req.Owners + 16; ; {
		found, next, err := r.candidates(ctx, req.Kinds, limit)
		if err != nil || len(found) == 0 {
			return nil, next, err
		}
		all := len(found)
		if more := all - req.Owners; more > 0 { // relays that claim at the same time should not all choose the same owners
			first := int(rand.Uint32() % uint32(more+1)) //nolint:gosec // it is small
			found = found[first : first+req.Owners]
		}
		id, err := r.shared.StoreID(ctx, r.db, r.settlement != nil)
		if err != nil {
			return nil, 0, err
		}
		asked := time.Now()
		c := &effectClaim{request: req, storeID: id}
		err = r.change(ctx, "claim", func(ctx context.Context, tx driver.Tx) error {
			c.claimed, c.held = nil, 0
			return c.execute(ctx, tx, found)
		})
		if _, busy := errors.AsType[*store.BusyError](err); busy && req.Wait > 0 {
			c.claimed, c.held, err = nil, len(found), nil // what was claimed is rolled back
		}
		switch {
		case err != nil:
			return nil, 0, err
		case len(c.claimed) > 0:
			for i := range c.claimed {
				c.claimed[i].AskedAt = asked
			}
			return c.claimed, next, nil
		case c.held < len(found): // the others had nothing any more
		case all >= limit && limit < maxCandidates:
			limit *= 4
		default:
			return nil, lockedPause/2 + time.Duration(rand.Uint32())%lockedPause, nil
		}
	}
}

func (r *Relays) change(ctx context.Context, op string, body func(ctx context.Context, tx driver.Tx) error) error {
	return txn.Run(ctx, r.db, body, func(err error) error { return &relay.UnknownOutcomeError{Op: op, Err: err} })
}

// An effectClaim is a transaction that leases owners to a relay.
type effectClaim struct {
	request relay.ClaimEffects
	storeID string
	claimed []relay.Claimed
	held    int // owners that somebody else has locked, or whose time has not quite come
}

func (c *effectClaim) execute(ctx context.Context, tx driver.Tx, found []candidate) error {
	owners, known, delayed := ownerIfNotHeld.Find(), relayLeaseOf.Find(), delayedByID.Find()
	for _, s := range found {
		owners.Add(schema.OwnerRow{Key: s.owner})
		known.Add(schema.RelayLeaseRow{Owner: s.owner})
		for _, m := range s.marks {
			if m.Effect != "" {
				delayed.Add(schema.EffectRow{Owner: s.owner, Effect: durable.Effect{ID: m.Effect}})
			}
		}
	}
	if err := tx.Read(ctx, &owners.Read, &known.Read, &delayed.Read); err != nil {
		return err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return err
	}
	now = eventrules.Microseconds(now)
	names, leases := map[int64]string{}, map[int64]*schema.RelayLeaseRow{}
	isErased := map[int64]bool{} // the effects of such an owner may not be deleted yet
	for row := range owners.Each {
		names[row.Key] = row.ID
		isErased[row.Key] = row.Closed == schema.OwnerErased
	}
	for row := range known.Each {
		leases[row.Owner] = &row
	}
	due, early := schema.OutboxTable.Update(moveEffect), map[schema.EffectKey]bool{}
	for row := range delayed.Each {
		switch {
		case names[row.Owner] == "" || isErased[row.Owner] || row.Phase != schema.EffectDelayed:
		case row.NotBefore.After(now): // this clock is a little behind the one that has looked
			early[schema.EffectKey{Owner: row.Owner, ID: row.ID}] = true
		default:
			row.Phase = schema.EffectQueued
			due.Add(row)
		}
	}
	ended := schema.RelayLeaseTable.Delete()
	var free []int64
	var rerouted []int64 // their marks are deleted, and their leases have another kind
	for _, s := range found {
		if names[s.owner] == "" {
			c.held++
			continue
		}
		if isErased[s.owner] {
			ended.Add(schema.RelayLeaseRow{Owner: s.owner})
			continue
		}
		if leases[s.owner] == nil {
			leases[s.owner] = &schema.RelayLeaseRow{Owner: s.owner}
		}
		if !leases[s.owner].At.After(now) {
			free = append(free, s.owner)
		} else if slices.ContainsFunc(s.marks, func(m schema.MarkRow) bool { return m.Kind != leases[s.owner].Kind }) {
			rerouted = append(rerouted, s.owner)
		}
	}
	if err := tx.Write(ctx, due.Write, ended.Write); err != nil {
		return err
	}
	if err := routeOwners(ctx, tx, rerouted); err != nil {
		return err
	}
	w := newRelayWrites()
	behind, err := c.lease(ctx, tx, w, free, names, leases, now)
	if err != nil {
		return err
	}
	seen := schema.MarkTable.Delete()
	for _, s := range found {
		if names[s.owner] == "" || slices.Contains(behind, s.owner) {
			continue
		}
		kept := false
		for _, m := range s.marks {
			if early[schema.EffectKey{Owner: m.Owner, ID: m.Effect}] {
				kept = true
			} else {
				seen.Add(m)
			}
		}
		if kept {
			c.held++
		}
	}
	return w.write(ctx, tx, seen.Write)
}

// lease leases the owners that have something for this relay, with their first effects. It returns those that it has not
// looked at, because the effects of the others are large enough.
func (c *effectClaim) lease(ctx context.Context, tx driver.Tx, w *relayWrites, free []int64, names map[int64]string, leases map[int64]*schema.RelayLeaseRow, now time.Time) (behind []int64, err error) {
	queued := queuedWhole.Find()
	queued.Limit = cmp.Or(c.request.Effects, relay.MaxEffects) + 1 // one more, if the first one is parked
	for _, owner := range free {
		queued.Add(schema.EffectRow{Owner: owner, Phase: schema.EffectQueued})
	}
	if err := tx.Read(ctx, &queued.Read); err != nil {
		return nil, err
	}
	lines := map[int64][]schema.EffectRow{}
	last := int64(0) // the owner of whose effects only some were read
	for row := range queued.Each {
		lines[row.Owner], last = append(lines[row.Owner], row), row.Owner
	}
	if queued.Cut() {
		n := slices.Index(free, last) + 1
		free, behind = free[:n], free[n:]
	} else {
		last = 0
	}
	for _, owner := range free {
		lease, line := leases[owner], lines[owner]
		if len(line) > 0 {
			lease.OwnerLease = lease.Begin(line[0].Effect)
		}
		if len(line) > 0 && c.serves(lease.Kind) && lease.IsExhausted(c.request.AttemptLimit) {
			w.park(line[0], lease.Reason(), now)
			if line = line[1:]; len(line) > 0 {
				lease.OwnerLease = lease.Begin(line[0].Effect)
			}
		}
		var effects []durable.Effect
		for n := 0; n < len(line) && n < lease.Limit(line[0].Effect, c.request) && c.serves(line[n].Kind); n++ {
			effects = append(effects, line[n].Effect)
		}
		switch {
		case len(line) == 0 && owner != last: // a relay whose lease has ended can still settle it
			lease.At = time.Time{}
		case len(effects) == 0: // another relay has the kind of the first effect, or it must be looked at again
			lease.At = now
			tx.Notify(effectsNotice)
		default:
			c.claimed = append(c.claimed, c.claim(lease, names[owner], effects, line, now))
		}
		w.leases.Add(*lease)
	}
	return behind, nil
}

func (c *effectClaim) serves(kind string) bool {
	return len(c.request.Kinds) == 0 || slices.Contains(c.request.Kinds, kind)
}

func (c *effectClaim) claim(lease *schema.RelayLeaseRow, owner string, effects []durable.Effect, line []schema.EffectRow, now time.Time) relay.Claimed {
	before := lease.OwnerLease
	lease.OwnerLease = lease.Claim(c.request, effects, now)
	claimed := relay.Claimed{Lease: relay.Lease{Owner: owner, Epoch: lease.Epoch}}
	for i, e := range effects {
		p := relay.Publication{ID: relayrules.PublicationID(c.storeID, owner, e.ID), Owner: owner, Effect: e, Attempt: 1, Repeated: before.IsRepeated(e), Trace: line[i].Trace}
		if i == 0 {
			p.Attempt = lease.Attempts
		}
		claimed.Publications = append(claimed.Publications, p)
	}
	return claimed
}

// relayWrites are what claims and settlements write.
type relayWrites struct {
	leases *table.Write[schema.RelayLeaseRow]
	left   []schema.EffectRow // whose phase has changed
	parks  []schema.ParkedRow
}

func newRelayWrites() *relayWrites { return &relayWrites{leases: schema.RelayLeaseTable.Put()} }

func (w *relayWrites) park(e schema.EffectRow, reason string, now time.Time) {
	e.Phase = schema.EffectParked
	w.left = append(w.left, e)
	w.parks = append(w.parks, schema.ParkedRow{Owner: e.Owner, Effect: e.ID, ParkedAt: now, Error: reason})
}

// write writes the leases, and which effects are parked. The operator who has retried one of them before stays recorded.
func (w *relayWrites) write(ctx context.Context, tx driver.Tx, others ...driver.Write) error {
	moved, parked := schema.OutboxTable.Update(moveEffect), schema.ParkedTable.Put()
	for _, e := range w.left {
		moved.Add(e)
	}
	if len(w.parks) > 0 {
		before := parkedByID.Find(w.parks...)
		if err := tx.Read(ctx, &before.Read); err != nil {
			return err
		}
		for _, row := range w.parks {
			for old := range before.Each {
				if old.Owner == row.Owner && old.Effect == row.Effect {
					row.Operator, row.Reason = old.Operator, old.Reason
				}
			}
			parked.Add(row)
		}
	}
	return tx.Write(ctx, append(others, w.leases.Write, moved.Write, parked.Write)...)
}

// A relayRequest settles the effects of an owner, or is an operator's.
type relayRequest struct {
	group.Ticket
	op      string
	owner   string
	settle  relay.SettleEffects
	resolve *relay.ResolveParked // instead
	skip    bool

	txn.Outcome
	more bool // there are more effects to publish
}

func (r *relayRequest) LockName() string { return r.owner }

// Bytes implements [group.Member].
func (r *relayRequest) Bytes() int { return 0 }

// UnknownOutcome implements [group.Member].
func (r *relayRequest) UnknownOutcome(err error) error {
	return &relay.UnknownOutcomeError{Op: r.op, Err: err}
}

func (r *Relays) execute(ctx context.Context, req *relayRequest) (relay.Settled, error) {
	if err := r.batcher.Execute(ctx, req); err != nil {
		return relay.Settled{}, err
	}
	if req.more {
		r.changed(effectsNotice)
	}
	return relay.Settled{Settlement: r.settlement}, nil
}

// SettleEffects implements [relay.Store].
func (r *Relays) SettleEffects(ctx context.Context, req relay.SettleEffects) (relay.Settled, error) {
	if err := r.check(ctx, req.Check()); err != nil {
		return relay.Settled{}, err
	}
	req.Results = slices.Clone(req.Results)
	return r.execute(ctx, &relayRequest{op: "settle", owner: req.Owner, settle: req})
}

// RetryParked implements [relay.Operations].
func (r *Relays) RetryParked(ctx context.Context, req relay.ResolveParked) (relay.Settled, error) {
	if err := r.check(ctx, req.Check()); err != nil {
		return relay.Settled{}, err
	}
	return r.execute(ctx, &relayRequest{op: "retry parked", owner: req.Owner, resolve: &req})
}

// SkipParked implements [relay.Operations].
func (r *Relays) SkipParked(ctx context.Context, req relay.ResolveParked) (relay.Settled, error) {
	if err := r.check(ctx, req.Check()); err != nil {
		return relay.Settled{}, err
	}
	return r.execute(ctx, &relayRequest{op: "skip parked", owner: req.Owner, resolve: &req, skip: true})
}

// results returns what becomes of effects.
func (r *relayRequest) results() []relay.Result {
	switch {
	case r.resolve == nil:
		return r.settle.Results
	case r.skip:
		return []relay.Result{{EffectID: r.resolve.EffectID, Outcome: durable.Rejected}}
	}
	return nil
}

// others returns the effects that a request needs, and that get no receipt.
func (r *relayRequest) others() []string {
	switch {
	case r.resolve != nil:
		return []string{r.resolve.EffectID}
	case r.settle.Failed+r.settle.Interrupted != "":
		return []string{r.settle.Failed + r.settle.Interrupted}
	}
	return nil
}

// executeRelays records receipts with the rules of owners, and then decides which relay can claim the owner next.
func executeRelays(known *txn.RowCache) txn.ExecuteFunc[*relayRequest] {
	return func(ctx context.Context, tx driver.Tx, requests []*relayRequest) error {
		b := &ownerBatch{rows: known}
		receipts := map[*relayRequest][]*ownerRequest{}
		for _, r := range requests {
			r.Err, r.HasWrites, r.more = nil, false, false
			// The owner is locked, also if there are no receipts. Those that exist are read, too.
			b.requests = append(b.requests, &ownerRequest{touch: ownerrules.Touch{Owner: r.owner, Effects: r.others(), Receipts: r.others()}, rule: lockOnly})
			for _, res := range r.results() {
				receipt := receiptOf(r.owner, res)
				receipts[r] = append(receipts[r], receipt)
				b.requests = append(b.requests, receipt)
			}
		}
		if err := b.read(ctx, tx); err != nil {
			return err
		}
		leases, parked := relayLeaseOf.Find(), parkedByID.Find()
		for _, o := range b.order {
			if o.slice.Head != nil {
				leases.Add(schema.RelayLeaseRow{Owner: o.Key})
			}
		}
		for _, r := range requests {
			if r.resolve != nil {
				parked.Add(schema.ParkedRow{Owner: b.owners[r.owner].Key, Effect: r.resolve.EffectID})
			}
		}
		if err := tx.Read(ctx, &leases.Read, &parked.Read); err != nil {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		d := &relayDecisions{ownerBatch: b, now: eventrules.Microseconds(now), leases: map[int64]*schema.RelayLeaseRow{}, touched: map[int64]bool{}, parked: parked.Rows(), writes: newRelayWrites(), resolved: schema.ParkedTable.Put()}
		for row := range leases.Each {
			d.leases[row.Owner] = &row
		}
		for _, r := range requests {
			if r.resolve != nil {
				d.resolve(r, receipts[r])
			} else {
				d.settle(r, receipts[r])
			}
		}
		return d.write(ctx, tx, requests)
	}
}

func lockOnly(ownerrules.Slice) (ownerrules.Plan, error) { return ownerrules.Plan{}, nil }

// receiptOf returns the request for the receipt of a publication. Its fence is the current one.
func receiptOf(owner string, r relay.Result) *ownerRequest {
	req := durable.RecordReceipt{Owner: owner, Receipt: durable.TerminalReceipt{
		ID: r.EffectID, EffectID: r.EffectID, Outcome: r.Outcome, Payload: durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte{}},
	}}
	return &ownerRequest{touch: ownerrules.TouchReceipt(req), rule: func(s ownerrules.Slice) (ownerrules.Plan, error) {
		if s.Head != nil {
			req.Fence = s.Head.Fence
		}
		return ownerrules.DecideReceipt(s, req)
	}}
}

// relayDecisions are the decisions about the requests of a transaction.
type relayDecisions struct {
	*ownerBatch
	now      time.Time
	leases   map[int64]*schema.RelayLeaseRow // of the owners
	parked   []schema.ParkedRow
	writes   *relayWrites
	resolved *table.Write[schema.ParkedRow]
	acts     []driver.Write
	touched  map[int64]bool // owners whose lease has changed
}

// receive records the receipts of effects. If the receipt of one can't be recorded, because its id was used for
// another effect, it is parked.
func (d *relayDecisions) receive(r *relayRequest, receipts []*ownerRequest) {
	s, key := &d.owners[r.owner].slice, d.owners[r.owner].Key
	for _, receipt := range receipts {
		receipt.decide(s)
		id := receipt.touch.Effects[0]
		if _, done := s.ReceiptOf[id]; receipt.err != nil && !done {
			if e, known := s.Effects[id]; known {
				d.writes.park(schema.EffectRow{Owner: key, Effect: e}, receipt.err.Error(), d.now)
			}
		}
	}
}

func (d *relayDecisions) settle(r *relayRequest, receipts []*ownerRequest) {
	s, key := &d.owners[r.owner].slice, d.owners[r.owner].Key
	if s.Head == nil {
		r.Err = &relay.LeaseLostError{Lease: r.settle.Lease}
		return
	}
	lease := d.leases[key]
	var before *relayrules.OwnerLease
	if lease != nil {
		before = &lease.OwnerLease
	}
	next, err := relayrules.Settle(before, r.settle, s.Effects[r.settle.Failed+r.settle.Interrupted], d.now)
	if r.Err = err; err != nil {
		return
	}
	r.HasWrites = true
	d.receive(r, receipts)
	if e, known := s.Effects[r.settle.Failed]; r.settle.Park && known && s.ReceiptOf[e.ID] == "" {
		d.writes.park(schema.EffectRow{Owner: key, Effect: e}, next.LastError, d.now)
	}
	lease.OwnerLease, d.touched[key] = next, true
}

func (d *relayDecisions) resolve(r *relayRequest, receipts []*ownerRequest) {
	s, key := &d.owners[r.owner].slice, d.owners[r.owner].Key
	at := slices.IndexFunc(d.parked, func(p schema.ParkedRow) bool {
		return p.Owner == key && p.Effect == r.resolve.EffectID && p.ResolvedAt.IsZero()
	})
	e, known := s.Effects[r.resolve.EffectID]
	if s.Head == nil || at < 0 || !known || s.ReceiptOf[e.ID] != "" {
		r.Err = &relay.NotParkedError{Owner: r.owner, EffectID: r.resolve.EffectID}
		return
	}
	for _, receipt := range receipts { // to skip it
		receipt.decide(s)
		if r.Err = receipt.err; r.Err != nil {
			return
		}
	}
	r.HasWrites = true
	p := &d.parked[at]
	p.Operator, p.Reason, p.ResolvedAt = r.resolve.Operator, r.resolve.Reason, d.now
	d.resolved.Add(*p)
	subject := countersign.NewSubject(countersign.EffectSubject, r.owner, e.ID)
	if r.skip {
		d.acts = append(d.acts, acts.Record(d.now, p.Operator, p.Reason, "skip", subject))
		return
	}
	d.acts = append(d.acts, acts.Record(d.now, p.Operator, p.Reason, "retry", subject))
	d.writes.left = append(d.writes.left, schema.EffectRow{Owner: key, Effect: e, Phase: schema.EffectQueued})
	if d.leases[key] == nil {
		d.leases[key] = &schema.RelayLeaseRow{Owner: key}
	}
	d.leases[key].OwnerLease = d.leases[key].Retry(e)
	d.touched[key] = true
}

// write writes the receipts, and then which relay can claim the owner next.
func (d *relayDecisions) write(ctx context.Context, tx driver.Tx, requests []*relayRequest) error {
	if err := d.ownerBatch.write(ctx, tx, d.now); err != nil {
		return err
	}
	if err := d.writes.write(ctx, tx, append(d.acts, d.resolved.Write)...); err != nil {
		return err
	}
	queued := queuedEffects.Find()
	queued.Limit = 1
	for _, key := range slices.Sorted(maps.Keys(d.touched)) {
		queued.Add(schema.EffectRow{Owner: key, Phase: schema.EffectQueued})
	}
	if err := tx.Read(ctx, &queued.Read); err != nil {
		return err
	}
	left := map[int64]schema.EffectRow{}
	for row := range queued.Each {
		left[row.Owner] = row
	}
	leases := schema.RelayLeaseTable.Put()
	for _, key := range slices.Sorted(maps.Keys(d.touched)) {
		lease, e := d.leases[key], left[key]
		switch {
		case lease.Relay != "" && !lease.At.IsZero(): // it was renewed
		case e.ID == "":
			lease.At = time.Time{}
		case lease.Kind != e.Kind || lease.At.IsZero():
			lease.Kind, lease.At = e.Kind, later(lease.At, d.now)
			tx.Notify(effectsNotice) // another relay may have it
		}
		leases.Add(*lease)
	}
	for _, r := range requests {
		r.more = left[d.owners[r.owner].Key].ID != ""
	}
	return tx.Write(ctx, leases.Write)
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// ReadBacklog implements [relay.Operations].
func (r *Relays) ReadBacklog(ctx context.Context) ([]relay.Backlog, error) {
	if err := r.check(ctx, nil); err != nil {
		return nil, err
	}
	marks, leases := allMarks.Find(schema.MarkRow{At: math.MinInt64}), relayErrors.Find(schema.RelayLeaseRow{OwnerLease: relayrules.OwnerLease{At: time.UnixMicro(math.MinInt64)}})
	parked := parkedAfter.Find(schema.ParkedRow{ParkedAt: time.UnixMicro(math.MinInt64)})
	marks.Limit, leases.Limit, parked.Limit = relay.MaxBacklog, relay.MaxBacklog, relay.MaxBacklog
	if err := r.db.Read(ctx, &marks.Read, &leases.Read, &parked.Read); err != nil {
		return nil, err
	}
	first, set, asked := firstQueued.Find(), parkedKinds.Find(), map[int64]bool{}
	first.Limit = 1
	add := func(owner int64) {
		if !asked[owner] && len(asked) < relay.MaxBacklog {
			asked[owner] = true
			first.Add(schema.EffectRow{Owner: owner, Phase: schema.EffectQueued})
		}
	}
	lastErrors := map[schema.EffectKey]string{}
	for row := range leases.Each {
		add(row.Owner)
		lastErrors[schema.EffectKey{Owner: row.Owner, ID: row.EffectID}] = row.LastError
	}
	for row := range marks.Each {
		add(row.Owner)
	}
	for row := range parked.Each {
		set.Add(schema.EffectRow{Owner: row.Owner, Effect: durable.Effect{ID: row.Effect}})
	}
	if err := r.db.Read(ctx, &first.Read, &set.Read); err != nil {
		return nil, err
	}
	kinds := map[string]*relay.Backlog{}
	of := func(kind string) *relay.Backlog {
		if kinds[kind] == nil {
			kinds[kind] = &relay.Backlog{Kind: kind}
		}
		return kinds[kind]
	}
	failing := ownerByKey.Find()
	kindOf := map[int64]string{}
	for row := range first.Each {
		b := of(row.Kind)
		if why := lastErrors[schema.EffectKey{Owner: row.Owner, ID: row.ID}]; why != "" && b.Error == "" {
			b.FailingEffect, b.Error, kindOf[row.Owner] = row.ID, why, row.Kind
			failing.Add(schema.OwnerRow{Key: row.Owner})
		}
		if b.Owners++; b.Since.IsZero() || row.CommittedAt.Before(b.Since) {
			b.Since = row.CommittedAt
		}
	}
	for row := range set.Each {
		if row.Phase == schema.EffectParked { // else somebody has recorded a receipt for it
			of(row.Kind).Parked++
		}
	}
	if err := r.db.Read(ctx, &failing.Read); err != nil {
		return nil, err
	}
	for row := range failing.Each {
		of(kindOf[row.Key]).FailingOwner = row.ID
	}
	all := []relay.Backlog{}
	for _, kind := range slices.Sorted(maps.Keys(kinds)) {
		all = append(all, *kinds[kind])
	}
	return all, nil
}

// ListParked implements [relay.Operations].
func (r *Relays) ListParked(ctx context.Context, req relay.ListParked) (relay.Page, error) {
	if err := r.check(ctx, req.Check()); err != nil {
		return relay.Page{}, err
	}
	after, limit := schema.ParkedRow{ParkedAt: time.UnixMicro(math.MinInt64)}, cmp.Or(req.Limit, relay.DefaultPageLimit)
	if req.After != "" {
		var at int64
		var effect []byte
		if _, err := fmt.Sscanf(req.After, "%d.%d.%x", &at, &after.Owner, &effect); err != nil {
			return relay.Page{}, &countersign.MalformedError{Field: "after", Reason: "is not from another page"}
		}
		after.ParkedAt, after.Effect = time.UnixMicro(at), string(effect)
	}
	page := relay.Page{Parked: []relay.Parked{}}
	for {
		read := parkedAfter.Find(after)
		read.Limit = limit - len(page.Parked)
		if err := r.db.Read(ctx, &read.Read); err != nil {
			return relay.Page{}, err
		}
		rows := read.Rows()
		owners, effects := ownerByKey.Find(), effectsByID.Find()
		for _, row := range rows {
			owners.Add(schema.OwnerRow{Key: row.Owner})
			effects.Add(schema.EffectRow{Owner: row.Owner, Effect: durable.Effect{ID: row.Effect}})
		}
		if err := r.db.Read(ctx, &owners.Read, &effects.Read); err != nil {
			return relay.Page{}, err
		}
		names := map[int64]string{}
		for row := range owners.Each {
			names[row.Key] = row.ID
		}
		found := map[schema.ParkedRow]schema.EffectRow{}
		for row := range effects.Each {
			found[schema.ParkedRow{Owner: row.Owner, Effect: row.ID}] = row
		}
		for _, row := range rows {
			e, known := found[schema.ParkedRow{Owner: row.Owner, Effect: row.Effect}]
			if !known && effects.Cut() {
				page.Next = cursorOf(after)
				return page, nil
			}
			if after = row; e.Phase == schema.EffectParked { // else somebody has recorded a receipt for it
				page.Parked = append(page.Parked, relay.Parked{Owner: names[row.Owner], Effect: e.Effect, ParkedAt: row.ParkedAt, Error: row.Error, Operator: row.Operator, Reason: row.Reason})
			}
		}
		if len(rows) < read.Limit {
			return page, nil
		}
		if len(page.Parked) == limit {
			page.Next = cursorOf(after)
			return page, nil
		}
	}
}

func cursorOf(p schema.ParkedRow) string {
	return fmt.Sprintf("%d.%d.%s", p.ParkedAt.UnixMicro(), p.Owner, hex.EncodeToString([]byte(p.Effect)))
}
