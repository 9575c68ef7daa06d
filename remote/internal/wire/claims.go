package wire

import (
	"encoding/base64"
	"encoding/binary"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/internal/meta"
	"github.com/countersign/countersign/internal/repeat"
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

// EncodeBacklogs returns the messages of what a claim has left.
func EncodeBacklogs(left []jobhost.Backlog) []*pb.Backlog {
	return convertAll(left, func(b jobhost.Backlog) *pb.Backlog {
		return &pb.Backlog{Scope: EncodeScope(b.Scope), Trigger: b.Trigger, Jobs: narrow(b.Jobs), NextAt: EncodeTime(b.NextAt), Wait: EncodeDuration(b.Wait)}
	})
}

// DecodeBacklogs is the inverse of [EncodeBacklogs].
func DecodeBacklogs(messages []*pb.Backlog) ([]jobhost.Backlog, error) {
	d := &decoder{}
	left := convertAll(messages, func(m *pb.Backlog) jobhost.Backlog {
		return jobhost.Backlog{
			Scope:   DecodeScope(m.GetScope()),
			Trigger: m.GetTrigger(),
			Jobs:    int(m.GetJobs()),
			NextAt:  d.time("backlog's next at", m.GetNextAt()),
			Wait:    d.duration("backlog's wait", m.GetWait()),
		}
	})
	return decodedResult(d, left)
}

// A lease token is these bytes in base64url, without padding:
//
//	version      one byte, which is 1
//	application  one byte, 0 or 1
//	epoch        uvarint
//	number       uvarint
//	event store, namespace, id and worker, each as its length in a uvarint and its bytes
//
// Servers of different releases read each other's tokens, so this format never changes. A token is not signed and grants nothing:
// the server authorises its scope like that of any request, and the store compares the rest with the job.
const (
	tokenVersion  = 1
	maxTokenBytes = 4 << 10 // more than the longest names need
)

// EncodeLease returns the token of a lease, whose Worker and Number can be empty.
func EncodeLease(scope countersign.Scope, lease occurrence.Lease) string {
	var application byte
	if scope.Application {
		application = 1
	}
	data := make([]byte, 0, 256)
	data = append(data, tokenVersion, application)
	data = binary.AppendUvarint(data, lease.Epoch)
	data = binary.AppendUvarint(data, lease.Number)
	for _, name := range []string{scope.EventStore, scope.Namespace, lease.ID, lease.Worker} {
		data = binary.AppendUvarint(data, uint64(len(name)))
		data = append(data, name...)
	}
	return base64.RawURLEncoding.EncodeToString(data)
}

// DecodeLease reads a token. The zero scope becomes [countersign.DefaultScope]. The error is a [*countersign.MalformedError].
func DecodeLease(token string) (countersign.Scope, occurrence.Lease, error) {
	scope, lease := parseToken(token)
	// This one comparison finds another version, missing and surplus bytes, and any second spelling of a token.
	if EncodeLease(scope, lease) != token {
		const reason = `is not a token of ClaimOccurrences: pass the field "lease" of the claimed job unchanged`
		return countersign.Scope{}, occurrence.Lease{}, &countersign.MalformedError{Field: "lease", Reason: reason}
	}
	return scopeOrDefault(scope), lease, nil
}

// parseToken reads as much as it can.
func parseToken(token string) (scope countersign.Scope, lease occurrence.Lease) {
	if len(token) > maxTokenBytes {
		return scope, lease
	}
	data, err := base64.RawURLEncoding.DecodeString(token)
	if err != nil || len(data) < 2 {
		return scope, lease
	}
	scope.Application = data[1] == 1
	rest := tokenReader(data[2:])
	lease.Epoch = rest.number()
	lease.Number = rest.number()
	scope.EventStore = rest.name()
	scope.Namespace = rest.name()
	lease.ID = rest.name()
	lease.Worker = rest.name()
	return scope, lease
}

// A tokenReader is the unread bytes of a token.
type tokenReader []byte

func (r *tokenReader) number() uint64 {
	n, size := binary.Uvarint(*r)
	*r = (*r)[max(size, 0):]
	return n
}

func (r *tokenReader) name() string {
	size := r.number()
	size = min(size, uint64(len(*r)))
	name := string((*r)[:size])
	*r = (*r)[size:]
	return name
}

func (d *decoder) lease(token string) (countersign.Scope, occurrence.Lease) {
	scope, lease, err := DecodeLease(token)
	d.fail(err)
	return scope, lease
}

// EncodeRenewLease checks and encodes the request.
func EncodeRenewLease(r occurrence.RenewLease) (*pb.RenewOccurrenceLeaseRequest, error) {
	if err := r.Check(); err != nil {
		return nil, err
	}
	return &pb.RenewOccurrenceLeaseRequest{Lease: EncodeLease(r.Scope, r.Lease), Length: EncodeDuration(r.Length), Overdue: r.Overdue}, nil
}

// DecodeRenewLease decodes the request.
func DecodeRenewLease(m *pb.RenewOccurrenceLeaseRequest) (occurrence.RenewLease, error) {
	var d decoder
	scope, lease := d.lease(m.GetLease())
	r := occurrence.RenewLease{Scope: scope, Lease: lease, Length: d.duration("length", m.GetLength()), Overdue: m.GetOverdue()}
	return r, d.err
}

// EncodeCompleteOccurrence checks and encodes the request.
func EncodeCompleteOccurrence(r occurrence.CompleteOccurrence) (*pb.CompleteOccurrenceRequest, error) {
	if err := r.Check(); err != nil {
		return nil, err
	}
	return &pb.CompleteOccurrenceRequest{Lease: EncodeLease(r.Scope, r.Lease), ClosesGivenUp: r.ClosesGivenUp}, nil
}

// DecodeCompleteOccurrence decodes the request.
func DecodeCompleteOccurrence(m *pb.CompleteOccurrenceRequest) (occurrence.CompleteOccurrence, error) {
	scope, lease, err := DecodeLease(m.GetLease())
	return occurrence.CompleteOccurrence{Scope: scope, Lease: lease, ClosesGivenUp: m.GetClosesGivenUp()}, err
}

// EncodeFailOccurrence checks and encodes the request. A handler's error can have any bytes and any length, so it is repaired and
// cut.
func EncodeFailOccurrence(r occurrence.FailOccurrence) (*pb.FailOccurrenceRequest, error) {
	if err := r.Check(); err != nil {
		return nil, err
	}
	return &pb.FailOccurrenceRequest{
		Lease:   EncodeLease(r.Scope, r.Lease),
		Error:   repeat.ErrorText(r.Error, occurrence.MaxErrorBytes),
		Never:   r.Never,
		Delay:   EncodeDuration(r.Delay),
		Hold:    r.Hold,
		Discard: r.Discard,
	}, nil
}

// DecodeFailOccurrence decodes the request.
func DecodeFailOccurrence(m *pb.FailOccurrenceRequest) (occurrence.FailOccurrence, error) {
	var d decoder
	scope, lease := d.lease(m.GetLease())
	r := occurrence.FailOccurrence{
		Scope:   scope,
		Lease:   lease,
		Error:   m.GetError(),
		Never:   m.GetNever(),
		Delay:   d.duration("delay", m.GetDelay()),
		Hold:    m.GetHold(),
		Discard: m.GetDiscard(),
	}
	return r, d.err
}

// EncodeReleaseOccurrence checks and encodes the request.
func EncodeReleaseOccurrence(r occurrence.ReleaseOccurrence) (*pb.ReleaseOccurrenceRequest, error) {
	if err := r.Check(); err != nil {
		return nil, err
	}
	return &pb.ReleaseOccurrenceRequest{
		Lease:     EncodeLease(r.Scope, r.Lease),
		Delay:     EncodeDuration(r.Delay),
		Until:     EncodeTime(r.Until),
		Throttles: r.Throttles,
		Uncounted: r.Uncounted,
	}, nil
}

// DecodeReleaseOccurrence decodes the request.
func DecodeReleaseOccurrence(m *pb.ReleaseOccurrenceRequest) (occurrence.ReleaseOccurrence, error) {
	var d decoder
	scope, lease := d.lease(m.GetLease())
	r := occurrence.ReleaseOccurrence{
		Scope:     scope,
		Lease:     lease,
		Delay:     d.duration("delay", m.GetDelay()),
		Until:     d.time("until", m.GetUntil()),
		Throttles: m.GetThrottles(),
		Uncounted: m.GetUncounted(),
	}
	return r, d.err
}

// anyOperator stands in for the operator in a Check. The server takes the real name from the credentials.
const anyOperator = "-"

// EncodeRetryQuarantined checks and encodes the request. It ignores the operator.
func EncodeRetryQuarantined(r occurrence.RetryQuarantined) (*pb.RetryQuarantinedOccurrenceRequest, error) {
	r.Operator = anyOperator
	if err := r.Check(); err != nil {
		return nil, err
	}
	return &pb.RetryQuarantinedOccurrenceRequest{Scope: EncodeScope(r.Scope), Id: r.ID, Reason: r.Reason}, nil
}

// DecodeRetryQuarantined decodes the request, which has no operator yet.
func DecodeRetryQuarantined(m *pb.RetryQuarantinedOccurrenceRequest) (occurrence.RetryQuarantined, error) {
	return occurrence.RetryQuarantined{Scope: DecodeScope(m.GetScope()), ID: m.GetId(), Reason: m.GetReason()}, nil
}

// EncodeCancelOccurrence checks and encodes the request. It ignores the operator.
func EncodeCancelOccurrence(r occurrence.CancelOccurrence) (*pb.CancelOccurrenceRequest, error) {
	r.Operator = anyOperator
	if err := r.Check(); err != nil {
		return nil, err
	}
	return &pb.CancelOccurrenceRequest{Scope: EncodeScope(r.Scope), Id: r.ID, Reason: r.Reason}, nil
}

// DecodeCancelOccurrence decodes the request, which has no operator yet.
func DecodeCancelOccurrence(m *pb.CancelOccurrenceRequest) (occurrence.CancelOccurrence, error) {
	return occurrence.CancelOccurrence{Scope: DecodeScope(m.GetScope()), ID: m.GetId(), Reason: m.GetReason()}, nil
}

// EncodeSettled encodes what has become of a job.
func EncodeSettled(s occurrence.Settled) *pb.Settled {
	return &pb.Settled{State: string(s.State), Already: s.Already, LeaseUntil: EncodeTime(s.LeaseUntil), DueAt: EncodeTime(s.DueAt)}
}

// DecodeSettled decodes what has become of a job.
func DecodeSettled(m *pb.Settled) (occurrence.Settled, error) {
	var d decoder
	s := occurrence.Settled{
		State:      occurrence.State(d.required("state", m.GetState())),
		Already:    m.GetAlready(),
		LeaseUntil: d.time("lease until", m.GetLeaseUntil()),
		DueAt:      d.time("due at", m.GetDueAt()),
	}
	return decodedResult(&d, s)
}
