package ledger

import (
	"context"
	"strings"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var scopesAfter = table.With(evidenceAfter, table.Show("message_key"))

const maxScopes = 1_000 // that FindEvidence looks at

// FindEvidence implements [ack.Operations]. It goes from one scope to the next along the primary key.
func (l *Ledger) FindEvidence(ctx context.Context, keys []string) ([]ack.Record, error) {
	if err := l.check(ctx, txn.CheckIDs(keys)); err != nil {
		return nil, err
	}
	found := []ack.Record{}
	after := ""
	for range maxScopes {
		next := table.Find(scopesAfter, schema.EvidenceRow{Key: after})
		next.Limit = 1
		if err := l.db.Read(ctx, &next.Read); err != nil || next.Found.Len() == 0 {
			return found, err
		}
		after = next.Row(0).Key
		scope, _, ofGate := strings.Cut(after, ":")
		if !ofGate {
			continue
		}
		after = scope + ";" // the next character after the colon, so it is greater than all keys of the scope
		known := table.Find(evidenceOf)
		for _, key := range keys {
			known.Add(schema.EvidenceRow{Key: scope + ":" + key})
		}
		records, err := readRecords(ctx, l, known)
		if err != nil {
			return found, err
		}
		found = append(found, records...)
	}
	return found, nil
}
