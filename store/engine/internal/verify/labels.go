package verify

import (
	"context"
	"fmt"

	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// labels finds those by which no erasure would find their records. A label whose record is gone only waits for retention.
func (v *verifier) labels(ctx context.Context) error {
	return table.Each(ctx, v.db, schema.LabelTable, func(row schema.LabelRow) {
		v.looked()
		what := fmt.Sprintf("data subject of the %s %q %q %q", row.Kind, row.A, row.B, row.C)
		if row.Label == (datasubject.Label{}) || !datasubject.IsHash(row.Subject) || !datasubject.IsHash(row.Tenant) {
			v.wrong(0, "data_subject", what, "it has no valid hash, so no erasure finds the record")
		}
	})
}
