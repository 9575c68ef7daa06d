package schema

import (
	"encoding/json"

	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/digest"
)

// LatestRefusalsPrefix begins the names of the properties that have the consumers' latest refusals.
const LatestRefusalsPrefix = "latest_refusals/"

// LatestRefusalRow returns the property of a refusal. A consumer has one property for each reason.
func LatestRefusalRow(r deadletter.LatestRefusal) PropertyRow {
	r.At = r.At.UTC()
	value, _ := json.Marshal(r) // texts and the store's times can always be encoded
	name := LatestRefusalsPrefix + digest.Of("countersign/latest-refusal/v1", r.Consumer, r.Refusal)
	return PropertyRow{Name: name, Value: string(value)}
}

// DecodeLatestRefusal reads the property of a refusal. The refusal is zero unless the property is intact.
func DecodeLatestRefusal(row PropertyRow) (r deadletter.LatestRefusal, isIntact bool) {
	if json.Unmarshal([]byte(row.Value), &r) != nil || r.At.IsZero() || LatestRefusalRow(r).Name != row.Name {
		return deadletter.LatestRefusal{}, false
	}
	return r, true
}
