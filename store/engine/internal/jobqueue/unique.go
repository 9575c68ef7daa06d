package jobqueue

import (
	"cmp"
	"context"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// SortUniqueKeys sorts rows in the order of locking.
func SortUniqueKeys(rows []schema.UniqueKeyRow) {
	slices.SortFunc(rows, func(a, b schema.UniqueKeyRow) int {
		return cmp.Or(cmp.Compare(a.Queue, b.Queue), cmp.Compare(a.Trigger, b.Trigger), cmp.Compare(a.Key, b.Key))
	})
}

// FreeUniqueKeys deletes the keys that still lead to these jobs, which are being pruned or erased.
func FreeUniqueKeys(ctx context.Context, tx driver.Tx, jobs []schema.OccurrenceRow) error {
	var wanted []schema.UniqueKeyRow
	isGoing := map[JobKey]bool{}
	for _, row := range jobs {
		if row.UniqueKey != "" {
			isGoing[KeyOf(row)] = true
			wanted = append(wanted, schema.UniqueKeyRow{Queue: row.Queue, Trigger: row.Trigger, Key: row.UniqueKey})
		}
	}
	if len(wanted) == 0 {
		return nil
	}
	SortUniqueKeys(wanted)
	keys := table.Find(LockUniqueKey, slices.Compact(wanted)...)
	if err := tx.Read(ctx, &keys.Read); err != nil {
		return err
	}
	freed := table.Delete(schema.UniqueKeyTable)
	for row := range keys.Each {
		if isGoing[JobKey{Queue: row.Queue, Number: row.Number}] {
			freed.Add(row)
		}
	}
	return tx.Write(ctx, freed.Write)
}
