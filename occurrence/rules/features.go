package rules

import (
	"reflect"
	"slices"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
)

// A Feature is an optional part of [occurrence.Queue]. Requests ask for it through their fields. Everything else is the base
// contract, which never grows: a later release makes each new field part of a feature, unless the rules honour it by themselves.
type Feature string

// The features that an adapter can leave out.
const (
	NamedLimits Feature = "named limits" // a LimitKey, a claim's Limits unless all their lists are empty, and a release's Throttles
	GivingUp    Feature = "giving up"    // GivesUp in a claim's Definitions
	OrderKeys   Feature = "order keys"   // a record's OrderKey
	UniqueKeys  Feature = "unique keys"  // a record's UniqueKey, with Replace and MaxDelay

	KeysUntilEnded Feature = "keys until ended"      // a record's UntilEnded, together with UniqueKeys
	ClosingGivenUp Feature = "closing given-up jobs" // a completion's ClosesGivenUp, together with GivingUp
)

// flows is no feature that an adapter can have, because the requests of a flow's steps are not public.
const flows Feature = "flows"

// CheckRequest returns the error of the request's own Check. Otherwise it returns a [*store.UnsupportedError] if the request needs a
// feature that is not among the supported ones. Call it first in each method of a queue, so that the adapter also refuses the
// features of later releases.
//
// It always refuses the jobs of flows, which need package engine. A request with several records is refused as a whole.
func CheckRequest(req interface{ Check() error }, supported ...Feature) error {
	if err := req.Check(); err != nil {
		return err
	}
	for _, needed := range featuresOf(req) {
		if !slices.Contains(supported, needed) {
			return &store.UnsupportedError{Capability: string(needed) + " in its queue: " + remedies[needed]}
		}
	}
	return nil
}

// remedies tell the user of an adapter which option has asked for a feature.
var remedies = map[Feature]string{
	NamedLimits:    "leave out Limits and LimitKey",
	GivingUp:       "leave out OnGiveUp",
	OrderKeys:      "leave out OrderKey",
	UniqueKeys:     "leave out UniqueKey",
	KeysUntilEnded: "leave out UntilEnded",
	ClosingGivenUp: "leave out CloseAfterGiveUp",
	flows:          "use a built-in backend, or one with a driver",
}

// featuresOf returns the features that a request needs. The request can be a pointer.
func featuresOf(req any) (needed []Feature) {
	need := func(feature Feature, isNeeded bool) {
		if isNeeded && !slices.Contains(needed, feature) {
			needed = append(needed, feature)
		}
	}
	switch r := reflect.Indirect(reflect.ValueOf(req)).Interface().(type) {
	case occurrence.RecordOccurrences:
		for _, record := range r.Records {
			need(NamedLimits, record.LimitKey != "")
			need(OrderKeys, record.OrderKey != "")
			need(UniqueKeys, record.UniqueKey != "")
			need(KeysUntilEnded, record.UntilEnded)
			need(flows, jobstep.IsFlow(record.Trigger))
		}
	case occurrence.ClaimOccurrences:
		need(flows, slices.ContainsFunc(r.Triggers, jobstep.IsFlow))
		for _, limits := range r.Limits {
			need(NamedLimits, len(limits) > 0)
		}
		for _, definition := range r.Definitions {
			need(GivingUp, definition.GivesUp)
		}
	case occurrence.CompleteOccurrence:
		need(ClosingGivenUp, r.ClosesGivenUp)
	case occurrence.ReleaseOccurrence:
		need(NamedLimits, r.Throttles != "")
	case occurrence.SetSchedule:
		need(NamedLimits, r.Schedule.LimitKey != "")
		need(flows, jobstep.IsFlow(r.Schedule.Trigger))
	}
	return needed
}
