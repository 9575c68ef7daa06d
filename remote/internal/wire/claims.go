package wire

import (
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/meta"
	"github.com/countersign/countersign/occurrence"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
)

// EncodeClaimOccurrences checks and encodes the request.
func EncodeClaimOccurrences(r occurrence.ClaimOccurrences) (*pb.ClaimOccurrencesRequest, error) {
	if err := r.Check(); err != nil {
		return nil, err
	}
	return &pb.ClaimOccurrencesRequest{
		Scope:       EncodeScope(r.Scope),
		Worker:      r.Worker,
		Max:         narrow(r.Max),
		Lease:       EncodeDuration(r.Lease),
		Triggers:    r.Triggers,
		Wait:        EncodeDuration(r.Wait),
		Definitions: convertValues(r.Definitions, encodeDefinition),
		Limits:      convertValues(r.Limits, encodeLimitList),
	}, nil
}

// DecodeClaimOccurrences decodes the request. It does not shorten the wait.
func DecodeClaimOccurrences(m *pb.ClaimOccurrencesRequest) (occurrence.ClaimOccurrences, error) {
	var d decoder
	r := occurrence.ClaimOccurrences{
		Scope:       DecodeScope(m.GetScope()),
		Worker:      m.GetWorker(),
		Max:         int(m.GetMax()),
		Lease:       d.duration("lease", m.GetLease()),
		Triggers:    m.GetTriggers(),
		Wait:        d.duration("wait", m.GetWait()),
		Definitions: convertValues(m.GetDefinitions(), d.definition),
		Limits:      convertValues(m.GetLimits(), d.limitList),
	}
	return r, d.err
}

// convertValues returns nil for an empty map.
func convertValues[From, To any](values map[string]From, convert func(From) To) map[string]To {
	if len(values) == 0 {
		return nil
	}
	converted := make(map[string]To, len(values))
	for key, value := range values {
		converted[key] = convert(value)
	}
	return converted
}

func encodeDefinition(def occurrence.Definition) *pb.Definition {
	return &pb.Definition{
		Attempts:    narrow(def.AttemptLimit),
		Concurrency: narrow(def.LiveLeases),
		RateLimit:   encodeRateLimit(def.RateLimit),
		GivesUp:     def.GivesUp,
	}
}

func (d *decoder) definition(m *pb.Definition) occurrence.Definition {
	return occurrence.Definition{
		AttemptLimit: int(m.GetAttempts()),
		LiveLeases:   int(m.GetConcurrency()),
		RateLimit:    d.rateLimit(m.GetRateLimit()),
		GivesUp:      m.GetGivesUp(),
	}
}

// EncodeClaimed encodes the result of ClaimOccurrences, without the time waited and the headers of the traces.
func EncodeClaimed(jobs []occurrence.Claimed) *pb.ClaimOccurrencesResponse {
	return &pb.ClaimOccurrencesResponse{Jobs: convertAll(jobs, encodeClaimedJob)}
}

func encodeClaimedJob(c occurrence.Claimed) *pb.Claimed {
	return &pb.Claimed{
		Lease:             EncodeLease(c.Scope, c.Lease),
		Scope:             EncodeScope(c.Scope),
		Id:                c.ID,
		Epoch:             c.Epoch,
		Trigger:           c.Trigger,
		IdempotencyId:     c.IdempotencyID,
		Kind:              string(c.Kind),
		Payload:           string(c.Payload),
		Revision:          c.Revision,
		Attempt:           narrow(c.Attempt),
		UncountedAttempts: narrow(c.UncountedAttempts),
		RecordedAt:        EncodeTime(c.RecordedAt),
		NotBefore:         EncodeTime(c.NotBefore),
		LeaseUntil:        EncodeTime(c.LeaseUntil),
		OrderKey:          c.OrderKey,
		LimitKey:          c.LimitKey,
		GlobalId:          c.GlobalID,
		Cause:             string(c.Cause),
		Trace:             c.Trace,
		Meta:              meta.Query(c.Meta),
		Label:             c.Label,
	}
}

// DecodeClaimed decodes the result of ClaimOccurrences, without AskedAt.
func DecodeClaimed(m *pb.ClaimOccurrencesResponse) ([]occurrence.Claimed, error) {
	var d decoder
	jobs := convertAll(m.GetJobs(), d.claimedJob)
	return decodedResult(&d, jobs)
}

func (d *decoder) claimedJob(m *pb.Claimed) occurrence.Claimed {
	scope, lease := d.lease(m.GetLease())
	return occurrence.Claimed{
		Scope:             scope,
		Lease:             lease,
		Trigger:           m.GetTrigger(),
		IdempotencyID:     m.GetIdempotencyId(),
		Kind:              occurrence.Kind(m.GetKind()),
		Payload:           decodeJSON(m.GetPayload()),
		Revision:          m.GetRevision(),
		Attempt:           int(m.GetAttempt()),
		UncountedAttempts: int(m.GetUncountedAttempts()),
		RecordedAt:        d.time("recorded at", m.GetRecordedAt()),
		NotBefore:         d.time("not before", m.GetNotBefore()),
		LeaseUntil:        d.time("lease until", m.GetLeaseUntil()),
		OrderKey:          m.GetOrderKey(),
		LimitKey:          m.GetLimitKey(),
		GlobalID:          m.GetGlobalId(),
		Cause:             countersign.Subject(m.GetCause()),
		Trace:             m.GetTrace(),
		Meta:              decodeMeta(m.GetMeta()),
		Label:             m.GetLabel(),
	}
}
