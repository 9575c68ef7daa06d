package server

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/guarded"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/meta"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/internal/valid"
	"github.com/countersign/countersign/occurrence"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/store"
)

func (c *call) recordOccurrence(ctx context.Context, m *pb.RecordOccurrenceRequest) (*pb.RecordOccurrenceResponse, error) {
	results, err := c.record(ctx, wire.BatchOf(m))
	if err != nil {
		return nil, err
	}
	return &pb.RecordOccurrenceResponse{Id: results[0].ID, AlreadyRecorded: results[0].AlreadyRecorded}, nil
}

func (c *call) recordOccurrences(ctx context.Context, m *pb.RecordOccurrencesRequest) (*pb.RecordOccurrencesResponse, error) {
	results, err := c.record(ctx, m)
	if err != nil {
		return nil, err
	}
	return wire.EncodeRecorded(results), nil
}

// record returns one result for each record. They have errors only if the request allows a partial success.
func (c *call) record(ctx context.Context, m *pb.RecordOccurrencesRequest) ([]occurrence.Recorded, error) {
	req, err := wire.DecodeRecordOccurrences(m)
	if err != nil {
		return nil, err
	}
	if err := c.admit(req.Scope, req); err != nil {
		return nil, err
	}
	ctx, err = c.withOrigin(ctx, m)
	if err != nil {
		return nil, err
	}
	ctx, req.Trace = telemetry.ContinueTrace(ctx, m.GetTrace(), c.request.Header.Get("Traceparent"), c.request.Header.Get("Tracestate"))
	label, queue := datasubject.Of(ctx), cmp.Or(req.Scope, countersign.DefaultScope())
	for i, record := range m.GetRecords() {
		// The caller can be wrong. Outside of a user's transaction, the store looks for each id all the same.
		req.Records[i].HasRandomID = guarded.FlagIf(record.GetIdIsRandom() && jobstep.IsRandomID(record.GetIdempotencyId()))
		if !label.IsDroppedBy(record.GetUniqueKey(), record.GetDataSubject(), queue.EventStore, queue.Namespace) {
			req.Records[i].Meta = meta.ParseQuery(ctx, record.GetMeta(), c.log)
		}
	}
	switch {
	case m.GetAllowPartial():
		return recordEach(ctx, c.db, req)
	case len(req.Records) <= 1: // it needs no transaction of its own, so it can share a commit
		return recordAll(ctx, c.db, req)
	case c.db.transactor == nil:
		return nil, &store.UnsupportedError{Capability: "transactions, which several records need unless the request has allow_partial"}
	}
	var results []occurrence.Recorded
	err = c.db.transactor.Atomically(ctx, func(ctx context.Context, tx store.Backend) (err error) {
		results, err = recordAll(ctx, tx, req)
		return err
	})
	return results, err
}

// withOrigin returns a context with what an embedded caller would have in its own: the cause and the tenant.
func (c *call) withOrigin(ctx context.Context, m *pb.RecordOccurrencesRequest) (context.Context, error) {
	if err := valid.Text("cause", m.GetCause(), maxCauseBytes); err != nil {
		return nil, err
	}
	if err := valid.Text("trace", m.GetTrace(), countersign.MaxTraceBytes); err != nil {
		return nil, err
	}
	// A cause in another scope would put these jobs into the stories of that scope. The Go client sends the cause by itself, so that
	// is no reason to refuse the jobs.
	ctx = countersign.WithCause(ctx, c.caller().visibleCause(countersign.Subject(m.GetCause())))
	tenant := c.request.Header.Get(wire.TenantHashHeader)
	if !datasubject.IsHash(tenant) {
		tenant = ""
	}
	return datasubject.With(meta.Without(ctx), datasubject.Label{Tenant: tenant}), nil
}

// recordEach records what the store accepts, except for the names that only the store itself may use.
func recordEach(ctx context.Context, queue occurrence.Queue, req occurrence.RecordOccurrences) ([]occurrence.Recorded, error) {
	results := make([]occurrence.Recorded, len(req.Records))
	permitted := occurrence.RecordOccurrences{Scope: req.Scope, Trace: req.Trace}
	var places []int // of the permitted ones
	for i, record := range req.Records {
		results[i].Err = jobstep.CheckRecordable(record.Trigger, record.IdempotencyID)
		if results[i].Err == nil {
			permitted.Records = append(permitted.Records, record)
			places = append(places, i)
		}
	}
	recorded, err := queue.RecordOccurrences(ctx, permitted)
	if err != nil {
		return nil, err
	}
	for n, i := range places {
		results[i] = recorded[n]
	}
	return results, nil
}

// recordAll is recordEach, and fails with the error of the first record that is refused.
func recordAll(ctx context.Context, queue occurrence.Queue, req occurrence.RecordOccurrences) ([]occurrence.Recorded, error) {
	results, err := recordEach(ctx, queue, req)
	if err != nil {
		return nil, err
	}
	for _, result := range results {
		if result.Err != nil {
			return nil, result.Err
		}
	}
	return results, nil
}

func (c *call) getOccurrence(ctx context.Context, m *pb.GetOccurrenceRequest) (*pb.Occurrence, error) {
	req, err := wire.DecodeReadOccurrence(m)
	if err != nil {
		return nil, err
	}
	if err := c.admit(req.Scope, req); err != nil {
		return nil, err
	}
	found, err := c.db.ReadOccurrence(ctx, req)
	if err != nil {
		return nil, err
	}
	res := wire.EncodeOccurrence(c.caller().visibleOccurrence(found))
	return res, checkResponse(res)
}

func (c *call) retry(ctx context.Context, m *pb.RetryQuarantinedOccurrenceRequest) (*pb.Settled, error) {
	req, err := wire.DecodeRetryQuarantined(m)
	if err != nil {
		return nil, err
	}
	req.Operator = c.caller().Name
	if err := c.admitAct(req.Scope, req); err != nil {
		return nil, err
	}
	settled, err := c.db.operations.RetryQuarantined(ctx, req)
	return encodeSettled(req.Scope, settled, err)
}

func (c *call) cancelOccurrence(ctx context.Context, m *pb.CancelOccurrenceRequest) (*pb.Settled, error) {
	req, err := wire.DecodeCancelOccurrence(m)
	if err != nil {
		return nil, err
	}
	req.Operator = c.caller().Name
	if err := c.admitAct(req.Scope, req); err != nil {
		return nil, err
	}
	settled, err := c.db.operations.CancelOccurrence(ctx, req)
	return encodeSettled(req.Scope, settled, err)
}

// admitAct is admit for a request that the audit log must have.
func (c *call) admitAct(scope countersign.Scope, req request) error {
	if err := c.admit(scope, req); err != nil {
		return err
	}
	if c.caller().Name == reserved.Application { // its acts are left out of the audit log
		return &countersign.MalformedError{Field: "operator", Reason: "has a reserved name: give the caller another one"}
	}
	return nil
}

func (c *call) observe(ctx context.Context, m *pb.ObserveOccurrencesRequest, send func(*pb.Snapshot) error) error {
	req, err := wire.DecodeObserveOccurrences(m)
	if err != nil {
		return err
	}
	if err := c.admit(req.Scope, req); err != nil {
		return err
	}
	ctx, end, err := c.holdStream(ctx, req.Scope, min(c.streams.limit, maxObservers))
	if err != nil {
		return err
	}
	defer end()

	// The store's own pause follows the one below, and ends at once if something has changed meanwhile.
	req.Period = max(min(cmp.Or(req.Period, time.Second), time.Second)-shortestPeriod, time.Nanosecond)
	room := snapshotRoom{budget: c.memory.observing}
	defer room.release()
	req.BeforeSnapshot = func() error { return room.await(ctx) }
	for snapshot, err := range c.db.operations.ObserveOccurrences(ctx, req) {
		var res *pb.Snapshot
		if err == nil {
			res, err = c.fitSnapshot(ctx, req, snapshot)
		}
		room.release() // only the response is left, which send charges for as long as the caller takes to read it
		if ctx.Err() != nil {
			break
		}
		if err != nil {
			return err
		}
		if err := send(res); err != nil {
			return err
		}
		if !sleep(ctx, shortestPeriod) {
			break
		}
	}
	return whyEnded(ctx)
}

// fitSnapshot returns what the caller may see of a snapshot, in at most one page.
//
// Only the store knows which job can be claimed, and that can be anywhere in the list. So a snapshot that is too large is not cut.
// The store takes another one with a lower limit, which shows such a job again.
func (c *call) fitSnapshot(ctx context.Context, req occurrence.ObserveOccurrences, s occurrence.Snapshot) (*pb.Snapshot, error) {
	req.Limit = len(s.Occurrences)
	for {
		for i, o := range s.Occurrences {
			s.Occurrences[i] = c.caller().visibleOccurrence(o)
		}
		res := wire.EncodeSnapshot(s)
		fitting := countFitting(res.Occurrences)
		if fitting == len(res.Occurrences) {
			return res, nil
		}
		if req.Limit == 1 { // without its receipts, a job has little more than its payload
			res.Occurrences = res.Occurrences[:1]
			res.Occurrences[0].Receipts = nil
			return res, nil
		}
		req.Limit = max(min(fitting, req.Limit*3/4), 1)
		for smaller, err := range c.db.operations.ObserveOccurrences(ctx, req) {
			if err != nil {
				return nil, err
			}
			s = smaller
			break
		}
	}
}

// withNewJobs lets a call about one job find it also if its row is still in the table new_jobs. The caller may have committed that
// row just now. The second try is needed even if this call takes no row, because another process may have done so meanwhile.
func withNewJobs[Request, Response any](f func(*call, context.Context, *Request) (*Response, error)) func(*call, context.Context, *Request) (*Response, error) {
	return func(c *call, ctx context.Context, req *Request) (*Response, error) {
		res, err := f(c, ctx, req)
		if c.newJobs == nil || !isUnknownJob(err) {
			return res, err
		}
		if err := c.takeNewJobs(ctx); err != nil {
			return nil, err
		}
		return f(c, ctx, req)
	}
}

func isUnknownJob(err error) bool {
	_, isJob := errors.AsType[*occurrence.UnknownOccurrenceError](err)
	refusal, isOfFlow := errors.AsType[*flowstore.RefusedError](err)
	return isJob || isOfFlow && refusal.Problem == flowstore.Unknown
}

// takeNewJobs returns only retryable errors, because the caller's own request has written nothing.
func (c *call) takeNewJobs(ctx context.Context) error {
	if err := acquire(ctx, c.takingNow, 1); err != nil {
		return err
	}
	defer c.takingNow.Release(1)
	if _, err := runner.TakeNewJobs(ctx, c.newJobs, c.log); err != nil {
		return &store.UnavailableError{Reason: "the rows of new_jobs could not be taken", Err: errkind.Without(err)}
	}
	return nil
}
