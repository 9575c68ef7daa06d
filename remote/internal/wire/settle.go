package wire

import (
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/occurrence"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
)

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
