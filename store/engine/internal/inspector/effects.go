package inspector

import (
	"context"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	pendingAfter = without(table.NewQuery(schema.OutboxTable, "", "owner_key phase accepted_at effect_id"), "bytes")
	effectHeads  = without(schema.EffectByID, "bytes")
	ownerNames   = table.NewQuery(schema.OwnerTable, "owner_key", "", table.Show("owner_key owner_id"))
)

var parkedKeys = table.NewQuery(schema.ParkedTable, "owner_key effect_id", "", table.Show("owner_key effect_id"))

// ListEffects implements [inspect.Reader].
func (in *inspector) ListEffects(ctx context.Context, req inspect.ListEffects) (effects []inspect.Effect, next string, err error) {
	find := in.pendingEffects
	if req.Failed {
		find = in.failedEffects
	}
	rows, next, err := find(ctx, req)
	if err != nil {
		return nil, "", err
	}
	owners := table.Find(ownerRowByKey)
	parked := table.Find(parkedKeys) // such a row stays after a retry
	byKey := map[int64]schema.OwnerRow{}
	for _, row := range rows {
		parked.Add(schema.ParkedRow{Owner: row.Owner, Effect: row.ID})
		if _, isAsked := byKey[row.Owner]; !isAsked {
			byKey[row.Owner] = schema.OwnerRow{}
			owners.Add(schema.OwnerRow{Key: row.Owner})
		}
	}
	if err := in.db.Read(ctx, &owners.Read, &parked.Read); err != nil {
		return nil, "", err
	}
	for row := range owners.Each {
		byKey[row.Key] = row
	}
	wasParked := map[schema.EffectKey]bool{}
	for row := range parked.Each {
		wasParked[schema.EffectKey{Owner: row.Owner, ID: row.Effect}] = true
	}
	now, err := in.db.Now(ctx)
	if err != nil {
		return nil, "", err
	}
	holders, err := schema.ReadHolders(ctx, in.db, owners.Rows()...)
	if err != nil {
		return nil, "", err
	}
	for _, row := range rows {
		owner := byKey[row.Owner]
		if owner.ID == "" || row.Phase != schema.EffectQueued && row.Phase != schema.EffectDelayed {
			continue
		}
		status := row.Status()
		if owner.IsHeld(row.Effect) {
			status.HeldBy = holders[row.Owner]
		}
		if owner.Lease.EffectID == row.ID && row.Phase == schema.EffectQueued {
			owner.DescribeAttempts(&status, now)
			status.IsRetried = status.Attempts > 0 && wasParked[schema.EffectKey{Owner: row.Owner, ID: row.ID}]
		}
		effects = append(effects, inspect.Effect{Owner: owner.ID, EffectStatus: status})
	}
	return effects, next, nil
}

// pendingEffects returns a page of the effects without a receipt, owner by owner.
func (in *inspector) pendingEffects(ctx context.Context, req inspect.ListEffects) (rows []schema.EffectRow, next string, err error) {
	after := schema.EffectRow{Owner: math.MinInt64, Phase: schema.EffectQueued}
	if req.After != "" {
		if _, err := fmt.Sscanf(req.After, "%d.%d.%d.%x", &after.Owner, &after.Phase, &after.AcceptedAt, &after.ID); err != nil {
			return nil, "", errCursor
		}
		if after.Phase == 0 || !isText(after.ID) {
			return nil, "", errCursor
		}
	}
	read := table.Find(pendingAfter, after)
	read.Limit = req.Limit
	if err := in.db.Read(ctx, &read.Read); err != nil {
		return nil, "", err
	}
	rows = read.Rows()
	if len(rows) == req.Limit {
		last := rows[len(rows)-1]
		next = fmt.Sprintf("%d.%d.%d.%x", last.Owner, last.Phase, last.AcceptedAt, last.ID)
	}
	return rows, next, nil
}

// isText reports whether every database can compare a text column with s.
func isText(s string) bool { return strings.ToValidUTF8(s, "") == s && !strings.Contains(s, "\x00") }

// failedEffects returns the effects that have failed, of a page of the owners that wait for a relay.
func (in *inspector) failedEffects(ctx context.Context, req inspect.ListEffects) (rows []schema.EffectRow, next string, err error) {
	after := schema.BeforeDueOwners()
	if req.After != "" {
		var at int64
		if _, err := fmt.Sscanf(req.After, "%d.%d.%x", &at, &after.Key, &after.DueKind); err != nil {
			return nil, "", errCursor
		}
		after.Lease.At = time.UnixMicro(at)
		if after.Lease.At.IsZero() || !isText(after.DueKind) { // that time would be stored as no value
			return nil, "", errCursor
		}
	}
	owners := table.Find(schema.DueOwnersAfter, after)
	owners.Limit = req.Limit
	if err := in.db.Read(ctx, &owners.Read); err != nil {
		return nil, "", err
	}
	effects := table.Find(effectHeads)
	for after = range owners.Each {
		addFailed(effects, after)
	}
	if owners.Found.Len() == req.Limit {
		next = fmt.Sprintf("%d.%d.%x", after.Lease.At.UnixMicro(), after.Key, after.DueKind)
	}
	err = in.db.Read(ctx, &effects.Read)
	return effects.Rows(), next, err
}

// addFailed adds the look-up for the effect whose attempt has failed last, if the owner has one.
func addFailed(effects *table.Read[schema.EffectRow], owner schema.OwnerRow) {
	if owner.Lease.EffectID != "" && owner.Lease.LastError != "" {
		effects.Add(schema.EffectRow{Owner: owner.Key, Effect: durable.Effect{ID: owner.Lease.EffectID}})
	}
}
