package wire

import (
	"cmp"
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/meta"
	"github.com/countersign/countersign/occurrence"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"google.golang.org/protobuf/proto"
)

// EncodeRecordOccurrences checks and encodes the request, with allow_partial. A record that fails its own Check may not fit a
// message, so it is left out: refused has an entry for each record, which is its error or nil. Pass that to [DecodeRecorded].
//
// The cause and the trace come from a context, and are left to the caller.
func EncodeRecordOccurrences(r occurrence.RecordOccurrences) (m *pb.RecordOccurrencesRequest, refused []error, err error) {
	if err := r.Check(); err != nil {
		return nil, nil, err
	}
	m = &pb.RecordOccurrencesRequest{Scope: EncodeScope(r.Scope), Records: make([]*pb.Record, 0, len(r.Records)), AllowPartial: true}
	refused = make([]error, len(r.Records))
	for i, record := range r.Records {
		refused[i] = record.Check()
		if refused[i] == nil {
			m.Records = append(m.Records, encodeRecord(record))
		}
	}
	return m, refused, nil
}

func encodeRecord(r occurrence.Record) *pb.Record {
	return &pb.Record{
		Trigger:       r.Trigger,
		IdempotencyId: r.IdempotencyID,
		Payload:       string(r.Payload),
		Kind:          string(r.Kind),
		NotBefore:     EncodeTime(r.NotBefore),
		Delay:         EncodeDuration(r.Delay),
		Priority:      narrow(r.Priority),
		OrderKey:      r.OrderKey,
		UniqueKey:     r.UniqueKey,
		Replace:       r.Replace,
		MaxDelay:      EncodeDuration(r.MaxDelay),
		LimitKey:      r.LimitKey,
		DataSubject:   Text(r.DataSubject),
		UntilEnded:    r.UntilEnded,
		IdIsRandom:    r.HasRandomID.IsSet(),
		Meta:          meta.Query(r.Meta),
	}
}

// DecodeRecordOccurrences decodes the scope and the records, without their metadata.
func DecodeRecordOccurrences(m *pb.RecordOccurrencesRequest) (occurrence.RecordOccurrences, error) {
	var d decoder
	records := convertAll(m.GetRecords(), d.record)
	return occurrence.RecordOccurrences{Scope: DecodeScope(m.GetScope()), Records: records}, d.err
}

func (d *decoder) record(m *pb.Record) occurrence.Record {
	return occurrence.Record{
		Trigger:       m.GetTrigger(),
		IdempotencyID: m.GetIdempotencyId(),
		Payload:       decodeJSON(m.GetPayload()),
		Kind:          occurrence.Kind(m.GetKind()),
		NotBefore:     d.time("not before", m.GetNotBefore()),
		Delay:         d.duration("delay", m.GetDelay()),
		Priority:      int(m.GetPriority()),
		OrderKey:      m.GetOrderKey(),
		UniqueKey:     m.GetUniqueKey(),
		Replace:       m.GetReplace(),
		MaxDelay:      d.duration("max delay", m.GetMaxDelay()),
		LimitKey:      m.GetLimitKey(),
		DataSubject:   m.GetDataSubject(),
		UntilEnded:    m.GetUntilEnded(),
	}
}

// BatchOf returns the request of RecordOccurrence as a batch of one.
func BatchOf(m *pb.RecordOccurrenceRequest) *pb.RecordOccurrencesRequest {
	record := &pb.Record{
		Trigger:       m.GetTrigger(),
		IdempotencyId: m.GetIdempotencyId(),
		Payload:       m.GetPayload(),
		Kind:          m.GetKind(),
		NotBefore:     m.GetNotBefore(),
		Delay:         m.GetDelay(),
		Priority:      m.GetPriority(),
		OrderKey:      m.GetOrderKey(),
		UniqueKey:     m.GetUniqueKey(),
		Replace:       m.GetReplace(),
		MaxDelay:      m.GetMaxDelay(),
		IdIsRandom:    m.GetIdIsRandom(),
		LimitKey:      m.GetLimitKey(),
		DataSubject:   m.GetDataSubject(),
		UntilEnded:    m.GetUntilEnded(),
		Meta:          m.GetMeta(),
	}
	return &pb.RecordOccurrencesRequest{Scope: m.GetScope(), Records: []*pb.Record{record}, Cause: m.GetCause()}
}

// EncodeRecorded encodes the results of RecordOccurrences. Their errors share [maxBodyErrorBytes]. The first ones get what they
// need, as long as each later one is left [minErrorBytes].
func EncodeRecorded(all []occurrence.Recorded) *pb.RecordOccurrencesResponse {
	spare := maxBodyErrorBytes
	for _, r := range all {
		if r.Err != nil {
			spare -= minErrorBytes
		}
	}
	results := convertAll(all, func(r occurrence.Recorded) *pb.Recorded {
		m := &pb.Recorded{Id: r.ID, AlreadyRecorded: r.AlreadyRecorded}
		if r.Err != nil {
			m.Error = describe(r.Err).detail
			fitError(m.Error, minErrorBytes+max(spare, 0))
			spare += minErrorBytes - proto.Size(m.Error)
		}
		return m
	})
	return &pb.RecordOccurrencesResponse{Results: results}
}

// DecodeRecorded returns a result for each entry of refused, which is from [EncodeRecordOccurrences]. If no record was sent, m can
// be nil.
func DecodeRecorded(m *pb.RecordOccurrencesResponse, refused []error) ([]occurrence.Recorded, error) {
	var d decoder
	answers := m.GetResults()
	sent := 0
	results := convertAll(refused, func(err error) occurrence.Recorded {
		if err != nil {
			return occurrence.Recorded{Err: err}
		}
		sent++
		if sent > len(answers) {
			return occurrence.Recorded{}
		}
		return d.recorded(answers[sent-1])
	})
	if sent != len(answers) {
		d.fail(fmt.Errorf("it has %d results for %d records", len(answers), sent))
	}
	return decodedResult(&d, notNil(results))
}

func (d *decoder) recorded(m *pb.Recorded) occurrence.Recorded {
	if m.GetError() == nil {
		return occurrence.Recorded{ID: d.required("id", m.GetId()), AlreadyRecorded: m.GetAlreadyRecorded()}
	}
	err := DecodeDetail(occurrence.RecordOccurrences{}, m.GetError())
	return occurrence.Recorded{ID: m.GetId(), AlreadyRecorded: m.GetAlreadyRecorded(), Err: err}
}

// TenantHashHeader has the tenant that the jobs of a request inherit.
const TenantHashHeader = "Countersign-Tenant-Hash"

// EncodeLabel returns the two parts in which a label crosses the network: a field of each record for the data subject,
// and a header for the inherited tenant.
func EncodeLabel(l datasubject.Label) (dataSubject, tenantHash string) {
	if l.Subject == "" {
		return "", l.Tenant
	}
	return l.Text(), l.Tenant
}

// EncodeReadOccurrence checks and encodes the request.
func EncodeReadOccurrence(r occurrence.ReadOccurrence) (*pb.GetOccurrenceRequest, error) {
	if err := r.Check(); err != nil {
		return nil, err
	}
	return &pb.GetOccurrenceRequest{Scope: EncodeScope(r.Scope), Id: r.ID}, nil
}

// DecodeReadOccurrence decodes the request. If that has a trigger and an idempotency id, it computes the id.
func DecodeReadOccurrence(m *pb.GetOccurrenceRequest) (occurrence.ReadOccurrence, error) {
	scope := DecodeScope(m.GetScope())
	if m.GetTrigger() == "" && m.GetIdempotencyId() == "" {
		return occurrence.ReadOccurrence{Scope: scope, ID: m.GetId()}, nil
	}
	if m.GetId() != "" {
		return occurrence.ReadOccurrence{}, &countersign.MalformedError{Field: "request", Reason: "needs either an id, or a trigger and an idempotency id"}
	}
	err := cmp.Or(countersign.CheckIdentity("trigger", m.GetTrigger()), countersign.CheckIdentity("idempotency id", m.GetIdempotencyId()))
	if err != nil {
		return occurrence.ReadOccurrence{}, err
	}
	return occurrence.ReadOccurrence{Scope: scope, ID: occurrence.ID(scope, m.GetTrigger(), m.GetIdempotencyId())}, nil
}

// EncodeOccurrence encodes a stored job.
func EncodeOccurrence(o occurrence.Occurrence) *pb.Occurrence {
	return &pb.Occurrence{
		Scope:             EncodeScope(o.Scope),
		Id:                o.ID,
		Number:            o.Number,
		Trigger:           o.Trigger,
		IdempotencyId:     o.IdempotencyID,
		Kind:              string(o.Kind),
		Payload:           string(o.Payload),
		Revision:          o.Revision,
		Priority:          narrow(o.Priority),
		OrderKey:          o.OrderKey,
		UniqueKey:         o.UniqueKey,
		LimitKey:          o.LimitKey,
		RecordedAt:        EncodeTime(o.RecordedAt),
		NotBefore:         EncodeTime(o.NotBefore),
		State:             string(o.State),
		Attempt:           narrow(o.Attempt),
		UncountedAttempts: narrow(o.UncountedAttempts),
		EarlierAttempts:   narrow(o.EarlierAttempts),
		ClaimedAt:         EncodeTime(o.ClaimedAt),
		Epoch:             o.Epoch,
		Worker:            o.Worker,
		LeaseUntil:        EncodeTime(o.LeaseUntil),
		DueAt:             EncodeTime(o.DueAt),
		LastError:         o.LastError,
		EndedAt:           EncodeTime(o.EndedAt),
		GivenUpAt:         EncodeTime(o.GivenUpAt),
		HeldSince:         EncodeTime(o.HeldSince),
		FailingSince:      EncodeTime(o.FailingSince),
		WaitReason:        o.WaitReason,
		WaitsFor:          o.WaitsFor,
		RetriedBy:         encodeAct(o.RetriedBy),
		CancelledBy:       encodeAct(o.CancelledBy),
		Cause:             string(o.Cause),
		Trace:             o.Trace,
		Meta:              meta.Query(o.Meta),
		Receipts:          convertAll(o.Receipts, encodeReceipt),
	}
}

// DecodeOccurrence decodes a stored job.
func DecodeOccurrence(m *pb.Occurrence) (occurrence.Occurrence, error) {
	var d decoder
	o := d.occurrence(m)
	return decodedResult(&d, o)
}

func (d *decoder) occurrence(m *pb.Occurrence) occurrence.Occurrence {
	return occurrence.Occurrence{
		Scope:             DecodeScope(m.GetScope()),
		ID:                d.required("id", m.GetId()),
		Number:            m.GetNumber(),
		Trigger:           m.GetTrigger(),
		IdempotencyID:     m.GetIdempotencyId(),
		Kind:              occurrence.Kind(m.GetKind()),
		Payload:           decodeJSON(m.GetPayload()),
		Revision:          m.GetRevision(),
		Priority:          int(m.GetPriority()),
		OrderKey:          m.GetOrderKey(),
		UniqueKey:         m.GetUniqueKey(),
		LimitKey:          m.GetLimitKey(),
		RecordedAt:        d.time("recorded at", m.GetRecordedAt()),
		NotBefore:         d.time("not before", m.GetNotBefore()),
		State:             occurrence.State(m.GetState()),
		Attempt:           int(m.GetAttempt()),
		UncountedAttempts: int(m.GetUncountedAttempts()),
		EarlierAttempts:   int(m.GetEarlierAttempts()),
		ClaimedAt:         d.time("claimed at", m.GetClaimedAt()),
		Epoch:             m.GetEpoch(),
		Worker:            m.GetWorker(),
		LeaseUntil:        d.time("lease until", m.GetLeaseUntil()),
		DueAt:             d.time("due at", m.GetDueAt()),
		LastError:         m.GetLastError(),
		EndedAt:           d.time("ended at", m.GetEndedAt()),
		GivenUpAt:         d.time("given up at", m.GetGivenUpAt()),
		HeldSince:         d.time("held since", m.GetHeldSince()),
		FailingSince:      d.time("failing since", m.GetFailingSince()),
		WaitReason:        m.GetWaitReason(),
		WaitsFor:          m.GetWaitsFor(),
		RetriedBy:         d.act(m.GetRetriedBy()),
		CancelledBy:       d.act(m.GetCancelledBy()),
		Cause:             countersign.Subject(m.GetCause()),
		Trace:             m.GetTrace(),
		Meta:              decodeMeta(m.GetMeta()),
		Receipts:          convertAll(m.GetReceipts(), d.receipt),
	}
}

func encodeAct(a occurrence.Act) *pb.Act {
	if a == (occurrence.Act{}) {
		return nil
	}
	return &pb.Act{Operator: a.Operator, Reason: a.Reason, At: EncodeTime(a.At)}
}

func (d *decoder) act(m *pb.Act) occurrence.Act {
	return occurrence.Act{Operator: m.GetOperator(), Reason: m.GetReason(), At: d.time("act's time", m.GetAt())}
}

// EncodeObserveOccurrences checks and encodes the request.
func EncodeObserveOccurrences(r occurrence.ObserveOccurrences) (*pb.ObserveOccurrencesRequest, error) {
	if err := r.Check(); err != nil {
		return nil, err
	}
	return &pb.ObserveOccurrencesRequest{Scope: EncodeScope(r.Scope), Limit: narrow(r.Limit), Period: EncodeDuration(r.Period)}, nil
}

// DecodeObserveOccurrences decodes the request.
func DecodeObserveOccurrences(m *pb.ObserveOccurrencesRequest) (occurrence.ObserveOccurrences, error) {
	period, err := DecodeDuration("period", m.GetPeriod())
	return occurrence.ObserveOccurrences{Scope: DecodeScope(m.GetScope()), Limit: int(m.GetLimit()), Period: period}, err
}

// EncodeSnapshot encodes a message of ObserveOccurrences.
func EncodeSnapshot(s occurrence.Snapshot) *pb.Snapshot {
	return &pb.Snapshot{Now: EncodeTime(s.Now), Occurrences: convertAll(s.Occurrences, EncodeOccurrence)}
}

// DecodeSnapshot decodes a message of ObserveOccurrences.
func DecodeSnapshot(m *pb.Snapshot) (occurrence.Snapshot, error) {
	var d decoder
	jobs := convertAll(m.GetOccurrences(), d.occurrence)
	s := occurrence.Snapshot{Now: d.time("now", m.GetNow()), Occurrences: notNil(jobs)}
	return decodedResult(&d, s)
}

// decodeMeta decodes the metadata that a server has sent.
func decodeMeta(query string) meta.Values { return meta.ParseQuery(context.Background(), query, nil) }
