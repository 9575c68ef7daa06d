package inspector

import (
	"context"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	pendingAfter = without(table.NewQuery(schema.OutboxTable, "", "owner_key phase accepted_at effect_id"), "bytes")
	effectHeads  = without(schema.EffectByID, "bytes")
	leasesAfter  = table.NewQuery(schema.RelayLeaseTable, "", "at owner_key")
	leaseOf      = table.NewQuery(schema.RelayLeaseTable, "owner_key", "")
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
	owners := table.Find(ownerNames)
	leases := table.Find(leaseOf)
	parked := table.Find(parkedKeys) // such a row stays after a retry
	names := map[int64]string{}
	for _, row := range rows {
		parked.Add(schema.ParkedRow{Owner: row.Owner, Effect: row.ID})
		if _, isAsked := names[row.Owner]; !isAsked {
			names[row.Owner] = ""
			owners.Add(schema.OwnerRow{Key: row.Owner})
			leases.Add(schema.RelayLeaseRow{Owner: row.Owner})
		}
	}
	if err := in.db.Read(ctx, &owners.Read, &leases.Read, &parked.Read); err != nil {
		return nil, "", err
	}
	for row := range owners.Each {
		names[row.Key] = row.ID
	}
	wasParked := map[schema.EffectKey]bool{}
	for row := range parked.Each {
		wasParked[schema.EffectKey{Owner: row.Owner, ID: row.Effect}] = true
	}
	now, err := in.db.Now(ctx)
	if err != nil {
		return nil, "", err
	}
	tried := map[schema.EffectKey]schema.RelayLeaseRow{}
	for row := range leases.Each {
		tried[schema.EffectKey{Owner: row.Owner, ID: row.EffectID}] = row
	}
	for _, row := range rows {
		if names[row.Owner] == "" || row.Phase != schema.EffectQueued && row.Phase != schema.EffectDelayed {
			continue
		}
		status := row.Status()
		if lease, ok := tried[schema.EffectKey{Owner: row.Owner, ID: row.ID}]; ok && row.Phase == schema.EffectQueued {
			lease.DescribeAttempts(&status, now)
			status.IsRetried = status.Attempts > 0 && wasParked[schema.EffectKey{Owner: row.Owner, ID: row.ID}]
		}
		effects = append(effects, inspect.Effect{Owner: names[row.Owner], EffectStatus: status})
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
	var after schema.RelayLeaseRow
	at := int64(math.MinInt64)
	if req.After != "" {
		if _, err := fmt.Sscanf(req.After, "%d.%d", &at, &after.Owner); err != nil {
			return nil, "", errCursor
		}
	}
	after.At = time.UnixMicro(at)
	if after.At.IsZero() { // it would be stored as no value
		return nil, "", errCursor
	}
	leases := table.Find(leasesAfter, after)
	leases.Limit = req.Limit
	if err := in.db.Read(ctx, &leases.Read); err != nil {
		return nil, "", err
	}
	effects := table.Find(effectHeads)
	for lease := range leases.Each {
		after = lease
		if lease.EffectID != "" && lease.LastError != "" {
			row := schema.EffectRow{Owner: lease.Owner}
			row.ID = lease.EffectID
			effects.Add(row)
		}
	}
	if leases.Found.Len() == req.Limit {
		next = strconv.FormatInt(after.At.UnixMicro(), 10) + "." + strconv.FormatInt(after.Owner, 10)
	}
	err = in.db.Read(ctx, &effects.Read)
	return effects.Rows(), next, err
}
