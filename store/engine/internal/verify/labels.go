package verify

import (
	"context"
	"fmt"

	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/inspect"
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
		} else if !hasHashOfKey(row) {
			v.wrong(0, "data_subject", what, "it has not the hash that its key stands for, so an erasure misses the record or takes it by mistake")
		}
	})
}

// hasHashOfKey reports whether the label that says whose an owner or a schedule is has exactly one hash, of the right sort.
func hasHashOfKey(row schema.LabelRow) bool {
	switch {
	case row.LabelledKey == schema.OwnerTenantKey(row.A):
		return row.Subject == ""
	case row.LabelledKey == schema.OwnerSubjectKey(row.A), row.Kind == inspect.LabelledSchedule:
		return row.Tenant == ""
	}
	return row.Kind != inspect.LabelledOwner
}
