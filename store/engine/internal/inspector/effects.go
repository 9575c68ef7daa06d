package inspector

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/engine/internal/outbox"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	pendingAfter = without(table.NewQuery(schema.OutboxTable, "", "owner_key phase accepted_at effect_id"), "bytes")
	effectHeads  = without(schema.EffectByID, "bytes")
	ownerNames   = table.NewQuery(schema.OwnerTable, "owner_key", "", table.Show("owner_key owner_id"))
)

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
	owners, err := schema.OwnersOf(ctx, in.db, schema.OwnerByKey, rows)
	if err != nil {
		return nil, "", err
	}
	rows = slices.DeleteFunc(rows, func(e schema.EffectRow) bool {
		return owners[e.Owner].ID == "" || e.Phase != schema.EffectQueued && e.Phase != schema.EffectDelayed
	})
	statuses, err := outbox.Describe(ctx, in.db, owners, rows)
	for i, status := range statuses {
		effects = append(effects, inspect.Effect{Owner: owners[rows[i].Owner].ID, EffectStatus: status})
	}
	return effects, next, err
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
	rows, err = table.Get(ctx, in.db, pendingAfter, req.Limit, after)
	if len(rows) == req.Limit {
		last := rows[len(rows)-1]
		next = fmt.Sprintf("%d.%d.%d.%x", last.Owner, last.Phase, last.AcceptedAt, last.ID)
	}
	return rows, next, err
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
	owners, err := table.Get(ctx, in.db, schema.DueOwnersAfter, req.Limit, after)
	if err != nil {
		return nil, "", err
	}
	if len(owners) == req.Limit {
		last := owners[len(owners)-1]
		next = fmt.Sprintf("%d.%d.%x", last.Lease.At.UnixMicro(), last.Key, last.DueKind)
	}
	rows, err = table.Get(ctx, in.db, effectHeads, 0, failedOf(owners)...)
	return rows, next, err
}

// failedOf returns the look-ups for the effects whose attempts have failed last, of the owners that have one.
func failedOf(owners []schema.OwnerRow) (effects []schema.EffectRow) {
	for _, owner := range owners {
		if owner.Lease.EffectID != "" && owner.Lease.LastError != "" {
			effects = append(effects, schema.EffectRow{Owner: owner.Key, Effect: durable.Effect{ID: owner.Lease.EffectID}})
		}
	}
	return effects
}

// NameEffects implements [inspect.Reader].
func (in *inspector) NameEffects(ctx context.Context, effects []inspect.EffectRef) (map[inspect.EffectRef]string, error) {
	found, err := outbox.FindEffects(ctx, in.db, effects)
	kinds := map[inspect.EffectRef]string{}
	for _, e := range found {
		kinds[inspect.EffectRef{Owner: e.OwnerRow.ID, ID: e.ID}] = e.Kind
	}
	return kinds, err
}
