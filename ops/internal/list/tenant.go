package list

import (
	"context"
	"strconv"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

// shownParts returns the parts of a kind, without the records that the view hides.
func (k lister) shownParts(ctx context.Context, v *record.View, f model.Filter) ([]part, error) {
	parts, err := k.parts(ctx, v, f)
	if k.kind == countersign.DeliverySubject && v.GoesByErrorTexts(f) && f.Error != "" {
		for n, p := range parts {
			parts[n] = p.withErrorTexts(v, f)
		}
	}
	if err != nil || !v.HasTenant() {
		return parts, err
	}
	for n, all := range parts {
		parts[n].list = func(ctx context.Context, after string, limit int) ([]model.Item, string, error) {
			items, next, err := all.list(ctx, after, limit)
			if err != nil {
				return nil, "", err
			}
			items, err = v.ShownItems(ctx, items)
			return items, next, err
		}
	}
	return parts, nil
}

// readsAllTenants reports whether a part passes over the records of other tenants, so that its cursor can name one.
func (p part) readsAllTenants() bool {
	kind, _, _ := strings.Cut(p.place, "/")
	return kind == countersign.EffectSubject || kind == countersign.PartitionSubject || kind == countersign.DeliverySubject
}

// withOffsets returns the part with the number of earlier items as its cursor. Each page reads from the beginning.
func (p part) withOffsets() part {
	return part{p.place, func(ctx context.Context, after string, limit int) ([]model.Item, string, error) {
		var offset uint64
		if after != "" {
			var err error
			if offset, err = strconv.ParseUint(after, 10, 30); err != nil {
				return nil, "", record.ErrCursor
			}
		}
		first, end := int(offset), int(offset)+limit
		var all []model.Item
		for cursor := ""; len(all) <= end; {
			items, next, err := p.list(ctx, cursor, p.mostAtOnce())
			if err != nil {
				return nil, "", err
			}
			all = append(all, items...)
			if cursor = next; next == "" {
				break
			}
		}
		if len(all) > end {
			return all[first:end], strconv.Itoa(end), nil
		}
		return all[min(first, len(all)):], "", nil
	}}
}
