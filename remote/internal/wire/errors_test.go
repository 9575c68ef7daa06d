package wire_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect/v2"
	"connectrpc.com/connect/v2/connectproto"
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/receipt"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"
)

var aWrite = occurrence.CompleteOccurrence{}

// relay returns what the client makes of a server's error.
func relay(ctx context.Context, req any, err error) error {
	sent := wire.EncodeError(ctx, err)
	return wire.DecodeError(ctx, req, connect.NewError(sent.Code(), sent.Message()).WithDetail(sent.Details()[0]).WithRemote())
}

// answerWith returns the error of a server that has sent this detail.
func answerWith(m *pb.Error) error {
	return connect.NewError(connect.CodeInternal, "").WithDetail(must(connectproto.NewErrorDetail(m))).WithRemote()
}

type typedError struct {
	err  error
	name string
	code connect.Code
}

// typedErrors arrive with all their fields. Their names and codes are part of the wire format.
func typedErrors() []typedError {
	return []typedError{
		{&wire.UnauthenticatedError{}, "unauthenticated", connect.CodeUnauthenticated},
		{new(filled[wire.DeniedError]()), "denied", connect.CodePermissionDenied},
		{new(filled[store.UnsupportedError]()), "unsupported", connect.CodeUnimplemented},
		{new(filled[countersign.MalformedError]()), "malformed", connect.CodeInvalidArgument},
		{new(filled[countersign.LimitError]()), "limit", connect.CodeInvalidArgument},
		{new(filled[store.BusyError]("Err")), "busy", connect.CodeUnavailable},
		{wire.ErrShuttingDown, "unavailable", connect.CodeUnavailable},
		{wire.ErrTooManyStreams, "unavailable", connect.CodeResourceExhausted},
		{new(filled[trigger.SchemaError]()), "trigger_schema", connect.CodeInvalidArgument},
		{new(filled[trigger.ComplianceError]()), "compliance", connect.CodeInvalidArgument},
		{new(filled[occurrence.UnknownTriggerError]()), "unknown_trigger", connect.CodeFailedPrecondition},
		{new(filled[occurrence.IDConflictError]()), "id_conflict", connect.CodeAlreadyExists},
		{new(filled[occurrence.PayloadInvalidError]()), "payload_invalid", connect.CodeInvalidArgument},
		{new(filled[occurrence.UnknownOccurrenceError]()), "unknown_occurrence", connect.CodeNotFound},
		{new(filled[occurrence.LeaseLostError]()), "lease_lost", connect.CodeFailedPrecondition},
		{new(filled[occurrence.NotQuarantinedError]()), "not_quarantined", connect.CodeFailedPrecondition},
		{new(filled[occurrence.FinishedError]()), "finished", connect.CodeFailedPrecondition},
		{new(filled[occurrence.GivenUpError]()), "given_up", connect.CodeFailedPrecondition},
		{new(filled[eventlog.SchemaError]()), "event_schema", connect.CodeInvalidArgument},
		{new(filled[eventlog.SchemaChangedError]()), "schema_changed", connect.CodeAlreadyExists},
		{new(filled[eventlog.ViolationsError]()), "violations", connect.CodeInvalidArgument},
		{new(filled[eventlog.ScopesViolatedError]()), "scopes_violated", connect.CodeAborted},
		{new(filled[eventlog.SequenceOverflowError]()), "sequence_overflow", connect.CodeFailedPrecondition},
		{new(filled[eventlog.IncarnationError]()), "incarnation", connect.CodeFailedPrecondition},
		{new(filled[eventlog.AheadError]()), "ahead", connect.CodeFailedPrecondition},
		{new(filled[receipt.UnknownReceiptError]()), "unknown_receipt", connect.CodeNotFound},
		{&receipt.UnsettledError{Key: filled[receipt.Key](), Err: errors.New("the server's log has the cause")}, "unsettled", connect.CodeUnavailable},
		{flowRefusal(flowstore.Unknown, false), "unknown_flow", connect.CodeNotFound},
		{flowRefusal(flowstore.TooLate, false), "too_late", connect.CodeFailedPrecondition},
		{flowRefusal(flowstore.TooLate, true), "signal_closed", connect.CodeFailedPrecondition},
		{flowRefusal(flowstore.NoResult, false), "flow_gone", connect.CodeFailedPrecondition},
		{new(filled[wire.FlowFullError]()), "flow_full", connect.CodeFailedPrecondition},
	}
}

func flowRefusal(problem flowstore.Problem, isClosed bool) error {
	return &flowstore.RefusedError{Flow: filled[flowstore.Ref](), Problem: problem, Reason: "it has a reason", IsClosed: isClosed}
}

func TestTypedErrorsArriveWhole(t *testing.T) {
	var names []string
	for _, c := range typedErrors() {
		names = append(names, c.name)
		wrapped := fmt.Errorf("a wrapper: %w", c.err)
		got := relay(t.Context(), aWrite, wrapped)
		assert.Equal(t, c.err, got)
		assert.True(t, wire.IsAnswer(got))
		assert.Equal(t, c.err, wire.DecodeDetail(aWrite, wire.EncodeDetail(wrapped)))
		assert.Equal(t, c.name, wire.EncodeDetail(wrapped).GetType())
		sent := wire.EncodeError(t.Context(), wrapped)
		assert.Equal(t, c.code, sent.Code(), c.name)
		assert.Equal(t, c.err.Error(), sent.Message())
	}
	details := (&pb.Error{}).ProtoReflect().Descriptor().Oneofs().ByName("details").Fields()
	for i := range details.Len() {
		assert.Contains(t, names, string(details.Get(i).Name()))
	}
}

func TestADenialSaysWhatIsMissing(t *testing.T) {
	for want, denied := range map[string]*wire.DeniedError{
		`lacks the right "work"`:                        {Right: "work", Scope: queue},
		`namespace "tenant-é" of event store "shop"`:    {Scope: queue},
		`the application's queue of event store "shop"`: {Scope: countersign.Application("shop")},
		`all of event store "shop"`:                     {Scope: countersign.Scope{EventStore: "shop"}},
	} {
		assert.ErrorContains(t, denied, want)
	}
}

func TestBadCredentialsCondemnNoMessage(t *testing.T) {
	for _, err := range []error{&wire.UnauthenticatedError{}, &wire.DeniedError{}} {
		assert.Equal(t, countersign.ErrRefused, countersign.KindOf(err))
		assert.False(t, receipt.RefusesDelivery(err))
		assert.False(t, once.IsDeadLetter(err))
	}
}

const secret = "db.internal:5432"

// internalErrors keep their kind, and nothing else.
func internalErrors() []error {
	driver := errors.New(secret)
	return []error{
		&store.BusyError{Err: driver},
		&store.UnavailableError{Reason: secret, Err: &countersign.MalformedError{Field: secret}},
		&store.UnusableError{Reason: secret, Err: &occurrence.UnknownOccurrenceError{ID: secret}},
		&store.ReadOnlyError{Err: driver},
		&store.StatementError{Err: driver},
		&store.SchemaVersionError{},
		&receipt.UnsettledError{Err: driver},
		&occurrence.UnknownOutcomeError{Err: &store.BusyError{Err: driver}},
		&trigger.UnknownOutcomeError{Err: driver},
		&eventlog.UnknownOutcomeError{Err: driver},
		&receipt.UnknownOutcomeError{Err: driver},
		fmt.Errorf("%s: %w", secret, countersign.ErrClosed),
		fmt.Errorf("%s: %w", secret, countersign.ErrConflict),
		fmt.Errorf("%s: %w, %w", secret, countersign.ErrRefused, countersign.ErrMalformed),
		fmt.Errorf("%s: %w, %w", secret, countersign.ErrRefused, errors.ErrUnsupported),
	}
}

func TestTheDriversTextStaysAtTheServer(t *testing.T) {
	for _, err := range internalErrors() {
		sent := wire.EncodeError(t.Context(), err)
		assert.NotContains(t, sent.Message()+string(sent.Details()[0].Value), secret)
		assert.ErrorIs(t, sent, err)
		assert.True(t, wire.IsWithheld(err), err)

		got := relay(t.Context(), aWrite, err)
		assert.Equal(t, countersign.KindOf(err), countersign.KindOf(got), err)
		assert.Equal(t, errors.Is(err, countersign.ErrMalformed), errors.Is(got, countersign.ErrMalformed), err)
		assert.Equal(t, errors.Is(err, errors.ErrUnsupported), errors.Is(got, errors.ErrUnsupported), err)
		assert.NotErrorIs(t, got, countersign.ErrClosed, "it would end a worker for good")
	}
	assert.False(t, wire.IsWithheld(&occurrence.LeaseLostError{}))
	assert.False(t, wire.IsWithheld(wire.ErrShuttingDown))
}

func TestEachErrorTypeOfTheCoreIsDecided(t *testing.T) {
	decided := []string{ // no call returns these
		"countersign.RetentionGapError", "occurrence.InDoubtError", "occurrence.LeaseExpiredError", "occurrence.NotWaitingError",
		"occurrence.OverrunError", "occurrence.ScheduleConflictError", "occurrence.StepError", "eventlog.LeaseExpiredError",
		"eventlog.NotFailedError", "eventlog.ObserverHeldError", "eventlog.ObserverRunningError", "eventlog.StaleObserverError",
		"eventlog.UnknownObserverError", "eventlog.QuarantinedError",
	}
	tested := append(internalErrors(), &store.NotTakenError{})
	for _, c := range typedErrors() {
		tested = append(tested, c.err)
	}
	for _, err := range tested {
		decided = append(decided, reflect.TypeOf(err).Elem().String())
	}
	declaration := regexp.MustCompile(`(?m)^type ([A-Z]\w*Error) struct`)
	for name, dir := range map[string]string{"countersign": ".", "store": "store", "trigger": "trigger", "occurrence": "occurrence", "eventlog": "eventlog", "receipt": "receipt"} {
		files := must(filepath.Glob(filepath.Join("../../..", dir, "*.go")))
		require.NotEmpty(t, files)
		for _, file := range files {
			for _, match := range declaration.FindAllSubmatch(must(os.ReadFile(file)), -1) {
				assert.Contains(t, decided, name+"."+string(match[1]), "give it a detail in store.proto, or list it here")
			}
		}
	}
}

func TestWhatTheServerDoesNotKnowIsAnUnknownOutcome(t *testing.T) {
	for _, err := range []error{
		errors.New(secret),
		context.Canceled,
		connect.NewError(connect.CodeInternal, secret),
		fmt.Errorf("another service: %w", connect.NewError(connect.CodeInvalidArgument, secret)),
		errors.Join(&countersign.MalformedError{Field: secret}, &occurrence.UnknownOutcomeError{}),
	} {
		assert.Equal(t, connect.CodeUnknown, wire.EncodeError(t.Context(), err).Code())
		got := relay(t.Context(), aWrite, err)
		assert.ErrorAs(t, got, new(*occurrence.UnknownOutcomeError), err)
		assert.NotContains(t, got.Error(), secret)
		assert.Equal(t, countersign.ErrRetryable, countersign.KindOf(relay(t.Context(), receipt.Key{}, err)), "a read")
	}
}

func TestALostLeaseHasTheTokenOfItsClaim(t *testing.T) {
	detail := wire.EncodeDetail(wire.InScope(queue, &occurrence.LeaseLostError{Lease: lease}))
	assert.Equal(t, wire.EncodeLease(queue, lease), detail.GetLeaseLost().GetLease())
	assert.NoError(t, wire.InScope(queue, nil))
}

func TestErrorsOfALaterServerDegradeSafely(t *testing.T) {
	malformed := &pb.Error_Malformed_{Malformed: &pb.Error_Malformed{}}
	for want, m := range map[error]*pb.Error{
		countersign.ErrRefused:        {Kind: "refused", Type: "later"},
		countersign.ErrConflict:       {Kind: "conflict", Details: &pb.Error_ScopesViolated_{ScopesViolated: &pb.Error_ScopesViolated{}}},
		countersign.ErrRetryable:      {Kind: "retryable", Details: malformed},
		countersign.ErrUnknownOutcome: {Kind: "later", Details: malformed},
	} {
		m.Message = "for people"
		err := wire.DecodeError(t.Context(), aWrite, answerWith(m))
		assert.Equal(t, want, countersign.KindOf(err))
		assert.NotErrorIs(t, err, countersign.ErrMalformed)
		assert.ErrorContains(t, err, "for people")
	}
}

func TestABrokenWriteIsTypedLikeItsPackage(t *testing.T) {
	broken := connect.NewError(connect.CodeUnavailable, "503").WithRemote()
	key := filled[receipt.Key]()
	ofQueue := func(op string) error { return &occurrence.UnknownOutcomeError{Op: op, Err: broken} }
	for want, req := range map[error]any{
		ofQueue("record"):            occurrence.RecordOccurrences{},
		ofQueue("claim"):             occurrence.ClaimOccurrences{},
		ofQueue("renew"):             occurrence.RenewLease{},
		ofQueue("complete"):          occurrence.CompleteOccurrence{},
		ofQueue("fail"):              occurrence.FailOccurrence{},
		ofQueue("release"):           occurrence.ReleaseOccurrence{},
		ofQueue("retry quarantined"): occurrence.RetryQuarantined{},
		ofQueue("cancel"):            occurrence.CancelOccurrence{},
		ofQueue("call"):              "a request that is not listed",

		&trigger.UnknownOutcomeError{Err: broken}:                                                         trigger.RegisterTriggers{},
		&eventlog.UnknownOutcomeError{Op: eventlog.OpRegisterEventTypes, Err: broken}:                     eventlog.RegisterEventTypes{},
		&eventlog.UnknownOutcomeError{Op: eventlog.OpAppend, Sequence: eventlog.Log(tenant), Err: broken}: eventlog.AppendEvents{Sequence: eventlog.Sequence{Namespace: tenant}},
		&receipt.UnknownOutcomeError{Key: key, Err: broken}:                                               receipt.RecordEffect{Effect: receipt.Effect{Key: key}},
		&receipt.UnknownOutcomeError{Key: receipt.Key{Effect: "e"}, Err: broken}:                          receipt.AppendWithReceipt{Effect: "e"},
	} {
		got := wire.DecodeError(t.Context(), req, broken)
		assert.IsType(t, want, got)
		assert.EqualError(t, got, want.Error())
		assert.False(t, wire.IsAnswer(got))
	}
	for _, read := range []any{nil, trigger.ReadTriggers{}, occurrence.ReadOccurrence{}, occurrence.ObserveOccurrences{}, eventlog.ReadEvents{}, key, receipt.ListReceipts{}} {
		assert.Equal(t, countersign.ErrRetryable, countersign.KindOf(wire.DecodeError(t.Context(), read, broken)), "%T", read)
	}
	assert.NoError(t, wire.DecodeError(t.Context(), aWrite, nil))
}

func TestAnEndedContextMatches(t *testing.T) {
	ctx, cancel := context.WithCancelCause(t.Context())
	cause := &occurrence.LeaseLostError{}
	cancel(cause)
	broken := connect.NewError(connect.CodeCanceled, "").WithCause(cause) // as from package http
	for _, c := range []struct{ err, kind error }{
		{wire.DecodeError(ctx, aWrite, broken), countersign.ErrUnknownOutcome},
		{wire.DecodeError(ctx, nil, broken), countersign.ErrRetryable},
		{relay(ctx, aWrite, &store.NotTakenError{Err: context.Canceled}), countersign.ErrRetryable},
		{relay(ctx, aWrite, &occurrence.UnknownOutcomeError{}), countersign.ErrUnknownOutcome},
	} {
		assert.ErrorIs(t, c.err, context.Canceled)
		assert.ErrorIs(t, c.err, cause)
		assert.NotErrorAs(t, c.err, new(*occurrence.LeaseLostError), "the cause is about another request")
		assert.Equal(t, c.kind, countersign.KindOf(c.err))
	}
	assert.Equal(t, &wire.UnauthenticatedError{}, relay(ctx, aWrite, &wire.UnauthenticatedError{}))
}

func TestTheServerCanTimeOutJustBeforeTheClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second+time.Millisecond/2)
		defer cancel()
		timedOut := &store.NotTakenError{Err: context.DeadlineExceeded}
		assert.NotErrorIs(t, relay(ctx, aWrite, timedOut), context.DeadlineExceeded)
		time.Sleep(time.Second)
		assert.ErrorIs(t, relay(ctx, aWrite, timedOut), context.DeadlineExceeded)
	})
}

// hugeErrors have long lists, long texts, and texts that grow when they are encoded.
func hugeErrors() []error {
	name := strings.Repeat("é", countersign.MaxIdentityBytes/2)
	scope := eventlog.Scope{Label: name, Source: name, SourceType: name, StreamType: name, StreamID: name, EventTypes: slices.Repeat([]string{name}, 100)}
	return []error{
		&occurrence.PayloadInvalidError{Trigger: name, IdempotencyID: name, Violations: slices.Repeat([]occurrence.Violation{{Pointer: "/a", Message: name}}, 1000)},
		&occurrence.PayloadInvalidError{Violations: []occurrence.Violation{{Pointer: strings.Repeat("é\xff", 1<<15)}}},
		&eventlog.ViolationsError{Violations: slices.Repeat([]eventlog.Violation{{EventType: name, Constraint: name}}, 1000)},
		&eventlog.ScopesViolatedError{Violations: slices.Repeat([]eventlog.ScopeViolation{{Scope: scope}}, 3)},
		&trigger.SchemaError{Trigger: name, Err: errors.New(strings.Repeat(name, 100))},
	}
}

func TestLongErrorsKeepTheirFirstViolations(t *testing.T) {
	var all []eventlog.Violation
	for i := range 1000 {
		all = append(all, eventlog.Violation{Event: i, Kind: eventlog.UnknownEventType, Message: "it is not registered"})
	}
	var got *eventlog.ViolationsError
	require.ErrorAs(t, relay(t.Context(), aWrite, &eventlog.ViolationsError{Violations: all}), &got)
	assert.Greater(t, len(got.Violations), 40)
	assert.Equal(t, all[:len(got.Violations)], got.Violations)
	assert.False(t, receipt.RefusesDelivery(got))

	all[999].Kind = eventlog.SchemaViolation
	assert.True(t, receipt.RefusesDelivery(relay(t.Context(), aWrite, &eventlog.ViolationsError{Violations: all})))
}

func TestTheLongestNamesAreNotCut(t *testing.T) {
	name := strings.Repeat("x", countersign.MaxIdentityBytes)
	ns := countersign.Namespace{EventStore: name, Name: name}
	for _, err := range []error{
		&occurrence.LeaseLostError{Lease: occurrence.Lease{ID: jobID, Worker: name}},
		&receipt.UnknownReceiptError{Key: receipt.Key{Namespace: ns, Occurrence: name, Effect: name}},
	} {
		assert.Equal(t, err, wire.DecodeDetail(aWrite, wire.EncodeDetail(wire.InScope(ns.Scope(), err))))
	}
}

func TestTheErrorsOfABatchFitOneResponse(t *testing.T) {
	invalid := &occurrence.PayloadInvalidError{Violations: slices.Repeat([]occurrence.Violation{{Message: strings.Repeat("x", 1000)}}, 10)}
	response := wire.EncodeRecorded(slices.Repeat([]occurrence.Recorded{{Err: invalid}}, occurrence.MaxRecords))
	assert.Less(t, proto.Size(response), 4<<20, "the default limit of gRPC clients")
	results := must(wire.DecodeRecorded(response, make([]error, occurrence.MaxRecords)))
	assert.Equal(t, invalid, results[0].Err)
	assert.ErrorAs(t, results[occurrence.MaxRecords-1].Err, new(*occurrence.PayloadInvalidError))
}

func TestDenialOfAnUnreadRequestGetsItsScope(t *testing.T) {
	eu := countersign.Scope{EventStore: "shop", Namespace: "eu"}
	namespace := countersign.Namespace{EventStore: "shop", Name: "eu"}
	appending := eventlog.AppendEvents{}
	appending.Sequence.Namespace = namespace
	for _, c := range []struct {
		req  any
		want countersign.Scope
	}{
		{occurrence.RecordOccurrences{Scope: eu}, eu},
		{occurrence.RecordOccurrences{}, countersign.DefaultScope()},
		{appending, eu},
		{receipt.Key{Namespace: namespace}, eu},
		{trigger.RegisterTriggers{EventStore: "shop"}, countersign.Scope{EventStore: "shop"}},
		{nil, countersign.Scope{}},
	} {
		want := &wire.DeniedError{Caller: "c", Right: "work", Scope: c.want}
		assert.Equal(t, want, relay(t.Context(), c.req, &wire.DeniedError{Caller: "c", Right: "work"}), "%T", c.req)
	}
}
