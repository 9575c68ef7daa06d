package suite

import (
	"slices"
	"strings"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/occurrence/rules"
)

// OfQueue ends the need for an optional feature of the queue. The harness declares whether it is met.
const OfQueue = " of the queue"

// The needs for the features that a queue has unless its harness lacks them.
const (
	NeedNamedLimits = Need(rules.NamedLimits) + OfQueue
	NeedGivingUp    = Need(rules.GivingUp) + OfQueue
	NeedOrderKeys   = Need(rules.OrderKeys) + OfQueue
	NeedUniqueKeys  = Need(rules.UniqueKeys) + OfQueue
)

// The needs for the features that a queue has only if its harness supports them.
const (
	NeedKeysUntilEnded = Need(rules.KeysUntilEnded) + OfQueue
	NeedClosingGivenUp = Need(rules.ClosingGivenUp) + OfQueue
)

// AssumedFeatures were released as part of the contract, so a harness that declares nothing has them. This list never grows: a later
// feature is tested only if a harness supports it.
var AssumedFeatures = []rules.Feature{rules.NamedLimits, rules.GivingUp, rules.OrderKeys, rules.UniqueKeys}

// NeedOfFeature returns the need that a queue with the feature meets.
func NeedOfFeature(feature rules.Feature) Need { return Need(feature) + OfQueue }

// Feature returns the feature of the queue that the need asks for, if it does.
func (n Need) Feature() (feature rules.Feature, isFeature bool) {
	name, isFeature := strings.CutSuffix(string(n), OfQueue)
	return rules.Feature(name), isFeature
}

// HasFeature reports whether the suite tests a feature of the queue.
func (h Harness) HasFeature(feature rules.Feature) bool {
	isDeclared := slices.Contains(AssumedFeatures, feature) || slices.Contains(h.Supports, feature)
	return isDeclared && !slices.Contains(h.Lacks, feature)
}

// NeedsMetBy returns the needs that the methods of a backend meet, and those for the features that the harness declares.
func (h Harness) NeedsMetBy(b Backend) NeedSet {
	met := InterfacesOf(b)
	for _, feature := range slices.Concat(AssumedFeatures, h.Supports) {
		met[NeedOfFeature(feature)] = h.HasFeature(feature)
	}
	return met
}

// Fit returns a record without the keys of the features that the queue lacks. It is for cases that set these keys only in passing.
func (met NeedSet) Fit(r occurrence.Record) occurrence.Record {
	if !met[NeedNamedLimits] {
		r.LimitKey = ""
	}
	if !met[NeedOrderKeys] {
		r.OrderKey = ""
	}
	if !met[NeedUniqueKeys] {
		r.UniqueKey = ""
	}
	return r
}

// FitAll is [NeedSet.Fit] for all records of a request. It changes them in place.
func (met NeedSet) FitAll(req occurrence.RecordOccurrences) occurrence.RecordOccurrences {
	for i, r := range req.Records {
		req.Records[i] = met.Fit(r)
	}
	return req
}
