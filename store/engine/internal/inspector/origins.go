package inspector

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// An index of causes would be written for each outbox message, and would move the table to another collection on MongoDB. So a search
// compares the causes of a limited number of rows. It takes those first on which a verdict depends:
//
//  1. the effects of the newest owners. If that is the whole outbox, the search is complete;
//  2. the effects without a receipt;
//  3. if those are too many, the parked ones and the ones that have failed, which have indexes of their own;
//  4. for each cause, the places that its request names.

const originColumns = "owner_key effect_id accepted_at kind phase receipt_id committed_at " + schema.OriginColumns

var (
	originsAfter        = table.NewQuery(schema.OutboxTable, "", "owner_key effect_id", table.Show(originColumns))
	newestOrigins       = table.With(originsAfter, table.Reversed) // the keys of owners follow the time of their creation
	pendingOriginsAfter = table.With(pendingAfter, table.Show(originColumns))
	originsOfOwner      = table.NewQuery(schema.OutboxTable, "owner_key", "", table.Show(originColumns))
	originByID          = table.With(schema.EffectByID, table.Show(originColumns))
	unresolvedAfter     = table.NewQuery(schema.ParkedTable, "", "parked_at owner_key effect_id", table.Show("parked_at owner_key effect_id"))
	generatedFlags      = table.NewQuery(schema.IDTable, "queue_key occurrence_id", "", table.Show("queue_key occurrence_id is_generated"))
)

// How many effects a search for causes looks at.
const (
	newestEffects   = table.PageRows
	unsentEffects   = 5_000
	stuckEffects    = table.PageRows // of the parked ones, and of those that have failed
	effectsOfPlace  = 500
	thoroughEffects = 100_000 // of the pending ones, and of all
)

// An outboxSample has the rows of the outbox that one look has read, without their payloads.
type outboxSample struct {
	byCause     map[countersign.Subject]map[schema.EffectKey]schema.EffectRow
	lastUnknown time.Time
	rows        int

	hasAll, hasAllPending bool
}

func (s *outboxSample) add(rows []schema.EffectRow) {
	s.rows += len(rows)
	for _, row := range rows {
		if !row.Origin.IsKnown && row.CommittedAt.After(s.lastUnknown) {
			s.lastUnknown = row.CommittedAt
		}
		if cause := row.Origin.Cause; cause != "" {
			same := s.byCause[cause]
			txn.Put(&same, row.Key(), row)
			s.byCause[cause] = same
		}
	}
}

// FindSent implements [inspect.Reader].
func (in *inspector) FindSent(ctx context.Context, req inspect.FindSent) (sent inspect.Sent, err error) {
	if in.outbox == nil {
		if in.outbox, err = in.sampleOutbox(ctx, req.IsThorough); err != nil {
			return sent, err
		}
	}
	s := in.outbox
	before := s.rows
	if !s.hasAll {
		if err := in.samplePlaces(ctx, s, req); err != nil {
			return sent, err
		}
	}
	sent = inspect.Sent{Work: s.rows - before, MissesPending: !s.hasAllPending, MissesPublished: !s.hasAll, LastUnknown: s.lastUnknown}
	rows := slices.Collect(maps.Values(s.byCause[schema.StoredCause(req.Cause)]))
	sortSent(rows, nil)
	sent.HasMore = len(rows) > req.Limit
	rows = rows[:min(len(rows), max(req.Limit, table.PageRows))]
	receipts, err := schema.ReadReceipts(ctx, in.db, rows)
	if err != nil {
		return sent, err
	}
	sortSent(rows, receipts)
	rows = rows[:min(len(rows), req.Limit)]
	owners, err := schema.OwnersOf(ctx, in.db, ownerNames, rows)
	for _, row := range rows {
		if owner := owners[row.Owner].ID; owner != "" { // else it was deleted meanwhile
			e := inspect.SentEffect{Owner: owner, ID: row.ID, Kind: row.Kind, Tenant: row.Origin.Tenant}
			e.IsApplied = receipts[row.Key()].Outcome == durable.Applied
			sent.Effects = append(sent.Effects, e)
		}
	}
	return sent, err
}

// sortSent brings effects into the order of [inspect.Sent].
func sortSent(rows []schema.EffectRow, receipts map[schema.EffectKey]schema.ReceiptRow) {
	group := func(r schema.EffectRow) int {
		switch {
		case r.Phase == schema.EffectParked:
			return 0
		case r.ReceiptID == "":
			return 1
		case receipts[r.Key()].Outcome != durable.Applied:
			return 2
		}
		return 3
	}
	slices.SortFunc(rows, func(a, b schema.EffectRow) int {
		return cmp.Or(
			cmp.Compare(group(a), group(b)), a.CommittedAt.Compare(b.CommittedAt),
			cmp.Compare(a.AcceptedAt, b.AcceptedAt), cmp.Compare(a.ID, b.ID), cmp.Compare(a.Owner, b.Owner))
	})
}

// sampleOutbox takes steps 1 to 3.
func (in *inspector) sampleOutbox(ctx context.Context, isThorough bool) (_ *outboxSample, err error) {
	s := &outboxSample{byCause: map[countersign.Subject]map[schema.EffectKey]schema.EffectRow{}}
	first := schema.EffectRow{Owner: math.MinInt64, Phase: schema.EffectQueued}
	if s.hasAll, err = in.sampleRange(ctx, s, rowSearch[schema.EffectRow]{newestOrigins, first, newestEffects}); err != nil {
		return nil, err
	}
	mostPending := unsentEffects
	if isThorough && !s.hasAll {
		mostPending = thoroughEffects
		if s.hasAll, err = in.sampleRange(ctx, s, rowSearch[schema.EffectRow]{originsAfter, first, thoroughEffects}); err != nil {
			return nil, err
		}
	}
	s.hasAllPending = s.hasAll
	if !s.hasAllPending {
		if s.hasAllPending, err = in.sampleRange(ctx, s, rowSearch[schema.EffectRow]{pendingOriginsAfter, first, mostPending}); err != nil {
			return nil, err
		}
	}
	if !s.hasAllPending {
		err = in.sampleStuck(ctx, s)
	}
	return s, err
}

// sampleRange adds the first rows of a query, and reports whether these are all.
func (in *inspector) sampleRange(ctx context.Context, s *outboxSample, search rowSearch[schema.EffectRow]) (isAll bool, err error) {
	before := s.rows
	_, err = findInRows(ctx, in.db, []rowSearch[schema.EffectRow]{search}, func(rows []schema.EffectRow) ([]countersign.Subject, error) {
		s.add(rows)
		return nil, nil
	})
	return s.rows-before < search.limit, err
}

// sampleStuck adds parked effects, and those whose last attempt has failed.
func (in *inspector) sampleStuck(ctx context.Context, s *outboxSample) error {
	long := time.UnixMicro(1) // ago; the zero time would be no value
	parked := table.Find(unresolvedAfter, schema.ParkedRow{ParkedAt: long})
	parked.Limit = stuckEffects
	owners := table.Find(schema.DueOwnersAfter, schema.BeforeDueOwners())
	owners.Limit = stuckEffects
	if err := in.db.Read(ctx, &parked.Read, &owners.Read); err != nil {
		return err
	}
	effects := table.Find(originByID, failedOf(owners.Rows())...)
	for row := range parked.Each {
		effects.Add(schema.EffectRow{Owner: row.Owner, Effect: durable.Effect{ID: row.Effect}})
	}
	err := in.db.Read(ctx, &effects.Read)
	s.add(effects.Rows())
	return err
}

// samplePlaces takes step 4.
func (in *inspector) samplePlaces(ctx context.Context, s *outboxSample, req inspect.FindSent) error {
	var places []*table.Read[schema.EffectRow]
	for _, t := range req.Times {
		places = append(places, table.Find(originsAfter, schema.EffectRow{Owner: txn.FirstKeyAt(t)}))
	}
	if durable.CheckOwner(req.Owner) == nil {
		owners := table.Find(schema.OwnerByID, schema.OwnerRow{ID: req.Owner})
		if err := in.db.Read(ctx, &owners.Read); err != nil {
			return err
		}
		for owner := range owners.Each {
			places = append(places, table.Find(originsOfOwner, schema.EffectRow{Owner: owner.Key}))
		}
	}
	for _, place := range places {
		place.Limit = effectsOfPlace
		if err := in.db.Read(ctx, &place.Read); err != nil {
			return err
		}
		s.add(place.Rows())
	}
	return nil
}

// FindGeneratedIDs implements [inspect.Reader].
func (in *inspector) FindGeneratedIDs(ctx context.Context, jobs []occurrence.ReadOccurrence) (map[string]bool, error) {
	if _, err := in.keysOf(ctx, nil); err != nil {
		return nil, err
	}
	read := table.Find(generatedFlags)
	ids := map[string]string{} // by their stored form
	for _, job := range jobs {
		stored := schema.IDOf(job.ID)
		ids[string(stored[:])] = job.ID
		read.Add(schema.IDRow{Queue: in.keys[job.Scope], ID: stored})
	}
	err := in.db.Read(ctx, &read.Read)
	isGenerated := map[string]bool{}
	for row := range read.Each {
		isGenerated[ids[string(row.ID[:])]] = row.IsGenerated
	}
	return isGenerated, err
}
