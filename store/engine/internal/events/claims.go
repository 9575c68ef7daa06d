package events

import (
	"context"

	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	claimBySource = table.NewQuery(schema.ClaimTable, "sequence_key index_key source", "")
	claimByValue  = table.NewQuery(schema.ClaimTable, "sequence_key index_key value_key", "")
)

func readClaims(ctx context.Context, r driver.Reader, key int64, t eventrules.Touch, s *eventrules.Slice) error {
	bySource := table.Find(claimBySource)
	byValue := table.Find(claimByValue)
	findClaims(key, t, bySource, byValue)
	if len(t.ClaimKeys)+len(t.ClaimValues) == 0 {
		return nil
	}
	if err := r.Read(ctx, &bySource.Read, &byValue.Read); err != nil {
		return err
	}
	for _, row := range append(bySource.Rows(), byValue.Rows()...) {
		s.AddClaim(row.Claim)
	}
	return nil
}

func findClaims(key int64, t eventrules.Touch, bySource, byValue *table.Read[schema.ClaimRow]) {
	for _, k := range t.ClaimKeys {
		bySource.Add(schema.ClaimRow{Sequence: key, Claim: eventrules.Claim{Index: k.Index, Source: k.Source}})
	}
	for _, v := range t.ClaimValues {
		byValue.Add(schema.ClaimRow{Sequence: key, Claim: eventrules.Claim{Index: v.Index, Value: v.Value}})
	}
}

func claimWrites(key int64, deleted []eventrules.ClaimKey, inserted []eventrules.Claim) []driver.Write {
	if len(deleted)+len(inserted) == 0 {
		return nil
	}
	gone := table.Delete(schema.ClaimTable)
	added := table.Insert(schema.ClaimTable)
	for _, k := range deleted {
		gone.Add(schema.ClaimRow{Sequence: key, Claim: eventrules.Claim{Index: k.Index, Source: k.Source}})
	}
	for _, c := range inserted {
		added.Add(schema.ClaimRow{Sequence: key, Claim: c})
	}
	return []driver.Write{gone.Write, added.Write}
}
