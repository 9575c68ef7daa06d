package wire

import (
	"errors"
	"fmt"
	"slices"

	"connectrpc.com/connect/v2"
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
)

// UnauthenticatedError says that the server does not accept the caller's credentials, or that there are none. Nothing was written.
//
// It matches [countersign.ErrRefused], so a worker ends with it instead of trying for ever. It does not match
// [countersign.ErrMalformed]: the request is not to blame, so don't reject a message for good because of it.
type UnauthenticatedError struct{}

func (e *UnauthenticatedError) Error() string {
	return `remote: the credentials are missing or wrong; send a token that the server knows, in the header "Authorization: Bearer <token>" or in ClientOptions.Token`
}

// Is reports whether target is the error's kind.
func (e *UnauthenticatedError) Is(target error) bool { return target == countersign.ErrRefused }

// DeniedError says that the caller lacks a right or a scope. Nothing was written. Like [UnauthenticatedError], it matches
// [countersign.ErrRefused], and not [countersign.ErrMalformed].
type DeniedError struct {
	Caller string            // as the server has authenticated it
	Right  string            // that is missing; empty if the scope is
	Scope  countersign.Scope // of the request; can be zero if a right is missing, because the server then does not read the request

	// Limit is the named limit that the request would have defined or paused for other queues too. Scope is then the whole event store.
	Limit string
}

func (e *DeniedError) Error() string {
	if e.Right != "" {
		return fmt.Sprintf("remote: caller %.80q lacks the right %.80q; add it to the caller's rights at the server", e.Caller, e.Right)
	}
	if e.Limit != "" {
		const text = "remote: caller %.80q needs the scope of %s to define or pause the limit %.80q; leave that to a worker with this scope, or add it at the server"
		return fmt.Sprintf(text, e.Caller, scopeInWords(e.Scope), e.Limit)
	}
	return fmt.Sprintf("remote: caller %.80q may not use %s; name one of its scopes, or add this one at the server", e.Caller, scopeInWords(e.Scope))
}

// Is reports whether target is the error's kind.
func (e *DeniedError) Is(target error) bool { return target == countersign.ErrRefused }

// FlowFullError says that a flow's round has no room for a signal. It unwraps to the error of an embedded store.
type FlowFullError struct{ Limit countersign.LimitError }

func (e *FlowFullError) Error() string { return e.Limit.Error() }

func (e *FlowFullError) Unwrap() error { return &e.Limit }

func scopeInWords(s countersign.Scope) string {
	switch {
	case s.Application:
		return fmt.Sprintf("the application's queue of event store %.80q", s.EventStore)
	case s.Namespace == "":
		return fmt.Sprintf("all of event store %.80q", s.EventStore)
	}
	return fmt.Sprintf("namespace %.80q of event store %.80q", s.Namespace, s.EventStore)
}

// The retryable errors of the server itself. Unlike those of a store, their reasons are sent to the caller.
var (
	// ErrShuttingDown says that the server takes no more calls.
	ErrShuttingDown error = &store.UnavailableError{Reason: reasonShuttingDown}

	// ErrTooManyStreams says that the caller has as many streams as the server permits.
	ErrTooManyStreams error = &store.UnavailableError{Reason: reasonTooManyStreams}
	// ErrOverloaded says that other calls have the memory that this one needs.
	ErrOverloaded error = &store.UnavailableError{Reason: reasonOverloaded}
	// ErrIncomplete says that the body of a request has broken off, or has taken too long.
	ErrIncomplete error = &store.UnavailableError{Reason: reasonIncomplete}
)

const (
	reasonShuttingDown   = "the server is shutting down"
	reasonTooManyStreams = "the caller has too many open streams at this server"
	reasonOverloaded     = "the server has no memory for this call at the moment"
	reasonIncomplete     = "the request has not arrived completely"
)

// The values of Error.kind.
const (
	kindRefused   = "refused"
	kindConflict  = "conflict"
	kindRetryable = "retryable"
	kindUnknown   = "unknown_outcome"
)

// InScope adds the scope of a request to its error, which can be nil. An [occurrence.LeaseLostError] does not have the scope, and
// the token in its detail needs it.
func InScope(scope countersign.Scope, err error) error {
	if err == nil {
		return nil
	}
	return &scopedError{scope: scope, err: err}
}

type scopedError struct {
	scope countersign.Scope
	err   error
}

func (e *scopedError) Error() string { return e.err.Error() }

func (e *scopedError) Unwrap() error { return e.err }

// encodeDetails returns the code and the details of err itself, not of its causes. It returns false if store.proto has no type for
// it.
func encodeDetails(err error, scope countersign.Scope) (description, bool) {
	m := &pb.Error{}
	d := description{code: connect.CodeFailedPrecondition, detail: m}
	switch e := err.(type) { //nolint:errorlint // findTyped searches the causes
	case *UnauthenticatedError:
		d.code = connect.CodeUnauthenticated
		m.Details = &pb.Error_Unauthenticated{Unauthenticated: &pb.Error_NoDetails{}}
	case *DeniedError:
		d.code = connect.CodePermissionDenied
		m.Details = &pb.Error_Denied_{Denied: &pb.Error_Denied{Caller: e.Caller, Right: e.Right, Scope: EncodeScope(e.Scope), Limit: e.Limit}}
	case *store.UnsupportedError:
		d.code = connect.CodeUnimplemented
		m.Details = &pb.Error_Unsupported_{Unsupported: &pb.Error_Unsupported{Capability: e.Capability}}
	case *countersign.MalformedError:
		d.code = connect.CodeInvalidArgument
		m.Details = &pb.Error_Malformed_{Malformed: &pb.Error_Malformed{Field: e.Field, Reason: e.Reason}}
	case *countersign.LimitError:
		d.code = connect.CodeInvalidArgument
		m.Details = &pb.Error_Limit_{Limit: encodeLimitError(e)}
	case *store.BusyError:
		d.code = connect.CodeUnavailable
		d.isWithheld = e.Err != nil
		m.Details = &pb.Error_Busy_{Busy: &pb.Error_Busy{Waited: EncodeDuration(e.Waited)}}
	case *store.UnavailableError:
		return encodeUnavailable(err), true
	case *store.NotTakenError:
		return unavailable("the call has ended before the store took the request"), true
	case *store.ReadOnlyError:
		d = unavailable("the server's store can't be written to")
		d.isWithheld = true

	case *trigger.SchemaError:
		d.code = connect.CodeInvalidArgument
		m.Details = &pb.Error_TriggerSchema{TriggerSchema: &pb.Error_BadSchema{Id: e.Trigger, Reason: fmt.Sprint(e.Err)}}
	case *trigger.ComplianceError:
		d.code = connect.CodeInvalidArgument
		m.Details = &pb.Error_Compliance_{Compliance: &pb.Error_Compliance{Trigger: e.Trigger, Pointer: e.Pointer}}
	case *occurrence.UnknownTriggerError:
		m.Details = &pb.Error_UnknownTrigger_{UnknownTrigger: &pb.Error_UnknownTrigger{EventStore: e.EventStore, Trigger: e.Trigger}}
	case *occurrence.IDConflictError:
		d.code = connect.CodeAlreadyExists
		m.Details = &pb.Error_IdConflict_{IdConflict: &pb.Error_IdConflict{Trigger: e.Trigger, IdempotencyId: e.IdempotencyID}}
	case *occurrence.PayloadInvalidError:
		d.code = connect.CodeInvalidArgument
		violations := convertAll(e.Violations, encodePayloadViolation)
		m.Details = &pb.Error_PayloadInvalid_{PayloadInvalid: &pb.Error_PayloadInvalid{Trigger: e.Trigger, IdempotencyId: e.IdempotencyID, Violations: violations}}
	case *occurrence.UnknownOccurrenceError:
		d.code = connect.CodeNotFound
		m.Details = &pb.Error_UnknownOccurrence{UnknownOccurrence: &pb.Error_OccurrenceState{Id: e.ID}}
	case *occurrence.LeaseLostError:
		m.Details = &pb.Error_LeaseLost_{LeaseLost: &pb.Error_LeaseLost{Lease: EncodeLease(scope, e.Lease), Epoch: e.Current, State: string(e.State)}}
	case *occurrence.NotQuarantinedError:
		m.Details = &pb.Error_NotQuarantined{NotQuarantined: &pb.Error_OccurrenceState{Id: e.ID, State: string(e.State)}}
	case *occurrence.FinishedError:
		m.Details = &pb.Error_Finished{Finished: &pb.Error_OccurrenceState{Id: e.ID, State: string(e.State)}}
	case *occurrence.GivenUpError:
		m.Details = &pb.Error_GivenUp_{GivenUp: &pb.Error_GivenUp{Id: e.ID, GiveUpId: e.GiveUpID, IsCancel: e.IsCancel}}

	case *eventlog.SchemaError:
		d.code = connect.CodeInvalidArgument
		m.Details = &pb.Error_EventSchema{EventSchema: &pb.Error_BadSchema{Id: e.Type, Generation: e.Generation, Reason: fmt.Sprint(e.Err)}}
	case *eventlog.SchemaChangedError:
		d.code = connect.CodeAlreadyExists
		m.Details = &pb.Error_SchemaChanged{SchemaChanged: &pb.Error_BadSchema{Id: e.Type, Generation: e.Generation}}
	case *eventlog.ViolationsError:
		d.code = connect.CodeInvalidArgument
		m.Details = &pb.Error_Violations_{Violations: &pb.Error_Violations{Violations: convertAll(e.Violations, encodeEventViolation)}}
	case *eventlog.ScopesViolatedError:
		d.code = connect.CodeAborted
		m.Details = &pb.Error_ScopesViolated_{ScopesViolated: &pb.Error_ScopesViolated{Violations: convertAll(e.Violations, encodeScopeViolation)}}
	case *eventlog.SequenceOverflowError:
		m.Details = &pb.Error_SequenceOverflow{SequenceOverflow: encodeMismatch(e.Sequence, 0, e.Next)}
	case *eventlog.IncarnationError:
		m.Details = &pb.Error_Incarnation{Incarnation: encodeMismatch(e.Sequence, e.Expected, e.Actual)}
	case *eventlog.AheadError:
		m.Details = &pb.Error_Ahead{Ahead: encodeMismatch(e.Sequence, e.From, e.Next)}
	case *receipt.UnknownReceiptError:
		d.code = connect.CodeNotFound
		m.Details = &pb.Error_UnknownReceipt{UnknownReceipt: encodeReceiptKey(e.Key)}
	case *receipt.UnsettledError:
		d.code = connect.CodeUnavailable
		d.isWithheld = true
		m.Details = &pb.Error_Unsettled{Unsettled: encodeReceiptKey(e.Key)}

	case *flowstore.RefusedError:
		return encodeFlowRefusal(e)
	case *FlowFullError:
		m.Details = &pb.Error_FlowFull{FlowFull: encodeLimitError(&e.Limit)}
	default:
		return description{}, false
	}
	return d, true
}

// encodeUnavailable sends only the server's own reasons. Those of a store can quote the driver, or the names of other tenants.
func encodeUnavailable(err error) description {
	switch {
	case errors.Is(err, ErrShuttingDown):
		return unavailable(reasonShuttingDown)
	case errors.Is(err, ErrOverloaded):
		return unavailable(reasonOverloaded)
	case errors.Is(err, ErrIncomplete):
		return unavailable(reasonIncomplete)
	case errors.Is(err, ErrTooManyStreams):
		d := unavailable(reasonTooManyStreams)
		d.code = connect.CodeResourceExhausted
		return d
	}
	d := unavailable("the server can't take the request at the moment; its log says why")
	d.isWithheld = true
	return d
}

func unavailable(reason string) description {
	details := &pb.Error_Unavailable_{Unavailable: &pb.Error_Unavailable{Reason: reason}}
	return description{code: connect.CodeUnavailable, detail: &pb.Error{Details: details}}
}

// errWithheld stands for a cause that stays at the server.
var errWithheld = errors.New("the server's log has the cause")

// decodeDetails returns the typed error, or nil if this release does not know the type or can't use its details.
func decodeDetails(m *pb.Error) error {
	switch details := m.GetDetails().(type) {
	case *pb.Error_Unauthenticated:
		return &UnauthenticatedError{}
	case *pb.Error_Denied_:
		e := details.Denied
		denied := &DeniedError{Caller: e.GetCaller(), Right: e.GetRight(), Limit: e.GetLimit()}
		if e.GetScope() != nil {
			denied.Scope = DecodeScope(e.GetScope())
		}
		return denied
	case *pb.Error_Unsupported_:
		return &store.UnsupportedError{Capability: details.Unsupported.GetCapability()}
	case *pb.Error_Malformed_:
		return &countersign.MalformedError{Field: details.Malformed.GetField(), Reason: details.Malformed.GetReason()}
	case *pb.Error_Limit_:
		return decodeLimitError(details.Limit)
	case *pb.Error_Busy_:
		return &store.BusyError{Waited: details.Busy.GetWaited().AsDuration()}
	case *pb.Error_Unavailable_:
		return &store.UnavailableError{Reason: details.Unavailable.GetReason()}

	case *pb.Error_TriggerSchema:
		return &trigger.SchemaError{Trigger: details.TriggerSchema.GetId(), Err: errors.New(details.TriggerSchema.GetReason())}
	case *pb.Error_Compliance_:
		return &trigger.ComplianceError{Trigger: details.Compliance.GetTrigger(), Pointer: details.Compliance.GetPointer()}
	case *pb.Error_UnknownTrigger_:
		return &occurrence.UnknownTriggerError{EventStore: details.UnknownTrigger.GetEventStore(), Trigger: details.UnknownTrigger.GetTrigger()}
	case *pb.Error_IdConflict_:
		return &occurrence.IDConflictError{Trigger: details.IdConflict.GetTrigger(), IdempotencyID: details.IdConflict.GetIdempotencyId()}
	case *pb.Error_PayloadInvalid_:
		e := details.PayloadInvalid
		violations := convertAll(e.GetViolations(), decodePayloadViolation)
		return &occurrence.PayloadInvalidError{Trigger: e.GetTrigger(), IdempotencyID: e.GetIdempotencyId(), Violations: violations}
	case *pb.Error_UnknownOccurrence:
		return &occurrence.UnknownOccurrenceError{ID: details.UnknownOccurrence.GetId()}
	case *pb.Error_LeaseLost_:
		e := details.LeaseLost
		_, lease, _ := DecodeLease(e.GetLease()) // the lease is lost, also if its token can't be read
		return &occurrence.LeaseLostError{Lease: lease, Current: e.GetEpoch(), State: occurrence.State(e.GetState())}
	case *pb.Error_NotQuarantined:
		return &occurrence.NotQuarantinedError{ID: details.NotQuarantined.GetId(), State: occurrence.State(details.NotQuarantined.GetState())}
	case *pb.Error_Finished:
		return &occurrence.FinishedError{ID: details.Finished.GetId(), State: occurrence.State(details.Finished.GetState())}
	case *pb.Error_GivenUp_:
		e := details.GivenUp
		return &occurrence.GivenUpError{ID: e.GetId(), GiveUpID: e.GetGiveUpId(), IsCancel: e.GetIsCancel()}

	case *pb.Error_EventSchema:
		e := details.EventSchema
		return &eventlog.SchemaError{Type: e.GetId(), Generation: e.GetGeneration(), Err: errors.New(e.GetReason())}
	case *pb.Error_SchemaChanged:
		return &eventlog.SchemaChangedError{Type: details.SchemaChanged.GetId(), Generation: details.SchemaChanged.GetGeneration()}
	case *pb.Error_Violations_:
		return &eventlog.ViolationsError{Violations: convertAll(details.Violations.GetViolations(), decodeEventViolation)}
	case *pb.Error_ScopesViolated_:
		violations := convertAll(details.ScopesViolated.GetViolations(), decodeScopeViolation)
		if len(violations) == 0 { // the error's text needs one
			return nil
		}
		return &eventlog.ScopesViolatedError{Violations: violations}
	case *pb.Error_SequenceOverflow:
		e := details.SequenceOverflow
		return &eventlog.SequenceOverflowError{Sequence: decodeSequence(e.GetNamespace(), e.GetSequence()), Next: e.GetActual()}
	case *pb.Error_Incarnation:
		e := details.Incarnation
		return &eventlog.IncarnationError{Sequence: decodeSequence(e.GetNamespace(), e.GetSequence()), Expected: e.GetExpected(), Actual: e.GetActual()}
	case *pb.Error_Ahead:
		e := details.Ahead
		return &eventlog.AheadError{Sequence: decodeSequence(e.GetNamespace(), e.GetSequence()), From: e.GetExpected(), Next: e.GetActual()}
	case *pb.Error_UnknownReceipt:
		return &receipt.UnknownReceiptError{Key: decodeReceiptKey(details.UnknownReceipt)}
	case *pb.Error_Unsettled:
		return &receipt.UnsettledError{Key: decodeReceiptKey(details.Unsettled), Err: errWithheld}

	case *pb.Error_UnknownFlow:
		return decodeFlowRefusal(details.UnknownFlow, flowstore.Unknown)
	case *pb.Error_TooLate:
		return decodeFlowRefusal(details.TooLate, flowstore.TooLate)
	case *pb.Error_SignalClosed:
		refusal := decodeFlowRefusal(details.SignalClosed, flowstore.TooLate)
		refusal.IsClosed = true
		return refusal
	case *pb.Error_FlowFull:
		return &FlowFullError{Limit: *decodeLimitError(details.FlowFull)}
	case *pb.Error_FlowGone:
		return decodeFlowRefusal(details.FlowGone, flowstore.NoResult)
	}
	return nil
}

func encodeLimitError(e *countersign.LimitError) *pb.Error_Limit {
	return &pb.Error_Limit{Field: e.Field, Unit: e.Unit, Limit: e.Limit, Actual: e.Actual}
}

func decodeLimitError(m *pb.Error_Limit) *countersign.LimitError {
	return &countersign.LimitError{Field: m.GetField(), Unit: m.GetUnit(), Limit: m.GetLimit(), Actual: m.GetActual()}
}

// encodeFlowRefusal returns false for the problems that no call of the server can have.
func encodeFlowRefusal(e *flowstore.RefusedError) (description, bool) {
	m := &pb.Error{}
	d := description{code: connect.CodeFailedPrecondition, detail: m}
	refusal := &pb.Error_FlowRefusal{Scope: EncodeScope(e.Flow.Scope), Flow: e.Flow.Name, FlowId: e.Flow.ID, Reason: e.Reason}
	switch {
	case e.Problem == flowstore.Unknown:
		d.code = connect.CodeNotFound
		m.Details = &pb.Error_UnknownFlow{UnknownFlow: refusal}
	case e.IsClosed:
		m.Details = &pb.Error_SignalClosed{SignalClosed: refusal}
	case e.Problem == flowstore.TooLate:
		m.Details = &pb.Error_TooLate{TooLate: refusal}
	case e.Problem == flowstore.NoResult:
		m.Details = &pb.Error_FlowGone{FlowGone: refusal}
	default:
		return description{}, false
	}
	return d, true
}

func decodeFlowRefusal(m *pb.Error_FlowRefusal, problem flowstore.Problem) *flowstore.RefusedError {
	return &flowstore.RefusedError{Flow: decodeFlow(m), Problem: problem, Reason: m.GetReason()}
}

func encodePayloadViolation(v occurrence.Violation) *pb.Error_PayloadViolation {
	return &pb.Error_PayloadViolation{Pointer: v.Pointer, Keyword: v.Keyword, Message: v.Message}
}

func decodePayloadViolation(m *pb.Error_PayloadViolation) occurrence.Violation {
	return occurrence.Violation{Pointer: m.GetPointer(), Keyword: m.GetKeyword(), Message: m.GetMessage()}
}

func encodeEventViolation(v eventlog.Violation) *pb.Error_EventViolation {
	return &pb.Error_EventViolation{
		Event:      narrow(v.Event),
		Kind:       string(v.Kind),
		EventType:  v.EventType,
		Generation: v.Generation,
		Pointer:    v.Pointer,
		Keyword:    v.Keyword,
		Constraint: v.Constraint,
		Holder:     v.Holder,
		InBatch:    v.InBatch,
		Message:    v.Message,
	}
}

func decodeEventViolation(m *pb.Error_EventViolation) eventlog.Violation {
	return eventlog.Violation{
		Event:      int(m.GetEvent()),
		Kind:       eventlog.ViolationKind(m.GetKind()),
		EventType:  m.GetEventType(),
		Generation: m.GetGeneration(),
		Pointer:    m.GetPointer(),
		Keyword:    m.GetKeyword(),
		Constraint: m.GetConstraint(),
		Holder:     m.GetHolder(),
		InBatch:    m.GetInBatch(),
		Message:    m.GetMessage(),
	}
}

func encodeScopeViolation(v eventlog.ScopeViolation) *pb.Error_ScopeViolation {
	v.Scope.EventTypes = slices.Clone(v.Scope.EventTypes) // fitError changes the message
	return &pb.Error_ScopeViolation{Scope: encodeConcurrencyScope(v.Scope), Actual: v.Actual, Shorter: v.Shorter}
}

func decodeScopeViolation(m *pb.Error_ScopeViolation) eventlog.ScopeViolation {
	scope := decodeConcurrencyScope(m.GetScope())
	return eventlog.ScopeViolation{Scope: scope, Expected: scope.Expected, Actual: m.GetActual(), Shorter: m.GetShorter()}
}

func encodeMismatch(s eventlog.Sequence, expected, actual uint64) *pb.Error_SequenceMismatch {
	return &pb.Error_SequenceMismatch{Namespace: encodeNamespace(s.Namespace), Sequence: s.Name, Expected: expected, Actual: actual}
}

func encodeReceiptKey(k receipt.Key) *pb.Error_ReceiptKey {
	return &pb.Error_ReceiptKey{Namespace: encodeNamespace(k.Namespace), Occurrence: k.Occurrence, Effect: k.Effect}
}

func decodeReceiptKey(m *pb.Error_ReceiptKey) receipt.Key {
	return decodeKey(m.GetNamespace(), m.GetOccurrence(), m.GetEffect())
}
