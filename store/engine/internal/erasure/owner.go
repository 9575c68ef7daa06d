package erasure

import (
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// DeleteTimerMarks returns the write that deletes the marks of effects with a time. A mark has the effect's id, and stays until that
// time even if the effect gets a receipt before.
func DeleteTimerMarks(effects *table.Read[schema.EffectRow]) driver.Write {
	marks := schema.MarkTable.Delete()
	for e := range effects.Each {
		if !e.NotBefore.IsZero() {
			marks.Add(schema.MarkRow{Kind: e.Kind, At: e.NotBefore.UnixMicro(), Owner: e.Owner, Effect: e.ID})
		}
	}
	return marks.Write
}
