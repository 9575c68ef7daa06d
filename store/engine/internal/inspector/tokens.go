package inspector

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/inspect"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	allEvidence     = table.NewQuery(schema.EvidenceTable, "", "message_key")
	listedEvidence  = table.NewQuery(schema.EvidenceTable, "listed", "message_key")
	waitingEvidence = table.NewQuery(schema.EvidenceTable, "", "waiting_at message_key")
	expiringLast    = table.NewQuery(schema.EvidenceTable, "", "expires_at message_key", table.Reversed)

	pendingIDs = table.With(pendingAfter, table.Show("owner_key phase accepted_at effect_id"))
	effectIDs  = table.With(effectsAfter, table.Show("owner_key effect_id"))
	newestIDs  = table.With(effectIDs, table.Reversed) // the keys of owners follow the time of their creation
)

// storeID returns "" if nothing was ever claimed, and so no key was given out.
func (in *inspector) storeID(ctx context.Context) (string, error) {
	return txn.ReadProperty(ctx, in.db, schema.PropertyByName, schema.IDProperty)
}

// A rowSearch looks for a token in the first rows of a query.
type rowSearch[R any] struct {
	query *table.Query[R]
	after R
	limit int
}

// findInRows returns the first subjects that match finds in a page of some searches. A reversed query has no second page.
func findInRows[R any](ctx context.Context, db driver.Reader, searches []rowSearch[R], match func([]R) ([]countersign.Subject, error)) ([]countersign.Subject, error) {
	for _, s := range searches {
		for s.limit > 0 {
			read := table.Find(s.query, s.after)
			read.Limit = min(s.limit, table.PageRows)
			if err := db.Read(ctx, &read.Read); err != nil {
				return nil, err
			}
			rows := read.Rows()
			if found, err := match(rows); err != nil || len(found) > 0 {
				return found, err
			}
			if len(rows) < read.Limit {
				break
			}
			s.limit -= len(rows)
			s.after = rows[len(rows)-1]
		}
	}
	return nil, nil
}

// FindDeliveryByToken implements [inspect.Reader]. The latest finished records are those that expire last.
func (in *inspector) FindDeliveryByToken(ctx context.Context, req inspect.FindToken) ([]countersign.Subject, error) {
	long := time.UnixMicro(1) // ago; the zero time would be no value
	searches := []rowSearch[schema.EvidenceRow]{
		{listedEvidence, schema.EvidenceRow{Listed: string(ack.EffectIndeterminate)}, req.Unfinished},
		{waitingEvidence, schema.EvidenceRow{WaitingAt: long}, req.Unfinished},
		{listedEvidence, schema.EvidenceRow{Listed: string(ack.EffectConfirmed)}, req.Unfinished},
		{listedEvidence, schema.EvidenceRow{Listed: string(ack.TerminalFailure)}, req.Finished},
		{expiringLast, schema.EvidenceRow{ExpiresAt: long}, min(req.Finished, table.PageRows)},
	}
	if req.Finished > table.PageRows {
		searches = append(searches, rowSearch[schema.EvidenceRow]{allEvidence, schema.EvidenceRow{}, req.Finished})
	}
	return findInRows(ctx, in.db, searches, func(rows []schema.EvidenceRow) ([]countersign.Subject, error) {
		return deliveriesWithToken(rows, req.Token), nil
	})
}

func deliveriesWithToken(rows []schema.EvidenceRow, token string) (found []countersign.Subject) {
	for _, row := range rows {
		r, err := row.Decode(time.Time{})
		if err == nil && (r.ProviderKey == token || r.Evidence == token) { // Verify reports a damaged record
			found = append(found, countersign.NewSubject(countersign.DeliverySubject, r.Key))
		}
	}
	return found
}

// FindEffectByToken implements [inspect.Reader]. Published effects have no index by time, so the latest ones are those
// of the newest owners.
func (in *inspector) FindEffectByToken(ctx context.Context, req inspect.FindToken) ([]countersign.Subject, error) {
	storeID, err := in.storeID(ctx)
	if err != nil {
		return nil, err
	}
	first := schema.EffectRow{Owner: math.MinInt64, Phase: schema.EffectQueued}
	searches := []rowSearch[schema.EffectRow]{{pendingIDs, first, req.Unfinished}, {newestIDs, first, min(req.Finished, table.PageRows)}}
	if req.Finished > table.PageRows {
		searches = append(searches, rowSearch[schema.EffectRow]{effectIDs, first, req.Finished})
	}
	return findInRows(ctx, in.db, searches, func(rows []schema.EffectRow) (found []countersign.Subject, err error) {
		if req.Kind != inspect.PublicationID {
			rows = slices.DeleteFunc(slices.Clone(rows), func(row schema.EffectRow) bool { return row.ID != req.Token })
		}
		owners, err := schema.OwnersOf(ctx, in.db, ownerNames, rows)
		for _, row := range rows {
			owner := owners[row.Owner].ID
			if owner != "" && (row.ID == req.Token || relayrules.PublicationID(storeID, owner, row.ID) == req.Token) {
				found = append(found, countersign.NewSubject(countersign.EffectSubject, owner, row.ID))
			}
		}
		return found, err
	})
}
