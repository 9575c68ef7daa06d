package engine

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// A watermark is a property of the store that says up to when the evidence of a scope was pruned. Each scope has its own, so that a
// contract with a short retention does not refuse the messages of one with a long retention.
const watermarkPrefix = "evidence_pruned/"

// watermarkOf returns the name of the watermark for a record's key. Keys without a scope share one.
func watermarkOf(key string) string {
	scope, _, hasScope := strings.Cut(key, ":")
	if !hasScope {
		return watermarkPrefix
	}
	return watermarkPrefix + scope
}

// findWatermarks starts a read of the watermarks that the admissions among the requests depend on.
func findWatermarks(requests []*ledgerRequest) *reading[storeRow] {
	read := storeByName.find()
	asked := map[string]bool{}
	for _, r := range requests {
		if r.admit == nil || r.admit.PublishedAt.IsZero() {
			continue
		}
		if name := watermarkOf(r.key); !asked[name] {
			asked[name] = true
			read.add(storeRow{Name: name})
		}
	}
	return read
}

// parseWatermarks returns the watermarks that a read has found, by name.
func parseWatermarks(read *reading[storeRow]) (map[string]time.Time, error) {
	watermarks := map[string]time.Time{}
	for row := range read.each {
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
	read := lockProperty.find()
	for _, name := range names {
		read.add(storeRow{Name: name})
	}
	if err := tx.Read(ctx, &read.Read); err != nil {
		return err
	}
	stored, err := parseWatermarks(read)
	if err != nil {
		return err
	}
	created := storeTable.insert()
	raised := storeTable.put()
	for _, name := range names {
		row := storeRow{Name: name, Value: watermarks[name].UTC().Format(time.RFC3339Nano)}
		before, exists := stored[name]
		switch {
		case !exists: // if another process creates it meanwhile, the transaction is repeated
			created.add(row)
		case watermarks[name].After(before):
			raised.add(row)
		}
	}
	return tx.Write(ctx, created.Write, raised.Write)
}

// watermark verifies a property of the store, if it is a watermark.
func (v *verifier) watermark(row storeRow) {
	if !strings.HasPrefix(row.Name, watermarkPrefix) {
		return
	}
	v.looked()
	if _, err := time.Parse(time.RFC3339Nano, row.Value); err != nil {
		v.wrong(0, "evidence_record", fmt.Sprintf("property %q", row.Name), "%v", err)
	}
}
