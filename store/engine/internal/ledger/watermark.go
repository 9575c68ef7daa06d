package ledger

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A watermark is a property of the store that says up to when the evidence of a scope was pruned. Each scope has its own, so that a
// contract with a short retention does not refuse the messages of one with a long retention.
const WatermarkPrefix = "evidence_pruned/"

// watermarkOf returns the name of the watermark for a record's key. Keys without a scope share one.
func watermarkOf(key string) string {
	scope, _, hasScope := strings.Cut(key, ":")
	if !hasScope {
		return WatermarkPrefix
	}
	return WatermarkPrefix + scope
}

// findWatermarks starts a read of the watermarks that the admissions among the requests depend on.
func findWatermarks(requests []*ledgerRequest) *table.Read[schema.PropertyRow] {
	read := table.Find(schema.PropertyByName)
	asked := map[string]bool{}
	for _, r := range requests {
		if r.admit == nil || r.admit.PublishedAt.IsZero() {
			continue
		}
		if name := watermarkOf(r.key); !asked[name] {
			asked[name] = true
			read.Add(schema.PropertyRow{Name: name})
		}
	}
	return read
}

// parseWatermarks returns the watermarks that a read has found, by name.
func parseWatermarks(read *table.Read[schema.PropertyRow]) (map[string]time.Time, error) {
	watermarks := map[string]time.Time{}
	for row := range read.Each {
		through, err := time.Parse(time.RFC3339Nano, row.Value)
		if err != nil {
			return nil, &store.UnusableError{Reason: fmt.Sprintf("the property %.80q is no time: %v", row.Name, err)}
		}
		watermarks[row.Name] = through
	}
	return watermarks, nil
}

// raiseWatermarks stores the watermarks that are later than the stored ones.
func raiseWatermarks(ctx context.Context, tx driver.Tx, watermarks map[string]time.Time) error {
	names := slices.Sorted(maps.Keys(watermarks))
	read := table.Find(schema.LockProperty)
	for _, name := range names {
		read.Add(schema.PropertyRow{Name: name})
	}
	if err := tx.Read(ctx, &read.Read); err != nil {
		return err
	}
	stored, err := parseWatermarks(read)
	if err != nil {
		return err
	}
	created := table.Insert(schema.PropertyTable)
	raised := table.Put(schema.PropertyTable)
	for _, name := range names {
		row := schema.PropertyRow{Name: name, Value: watermarks[name].UTC().Format(time.RFC3339Nano)}
		before, exists := stored[name]
		switch {
		case !exists: // if another process creates it meanwhile, the transaction is repeated
			created.Add(row)
		case watermarks[name].After(before):
			raised.Add(row)
		}
	}
	return tx.Write(ctx, created.Write, raised.Write)
}
