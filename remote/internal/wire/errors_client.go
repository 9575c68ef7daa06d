package wire

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"reflect"
	"time"

	"connectrpc.com/connect/v2"
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
	"google.golang.org/protobuf/proto"
)

// DecodeError returns the error that an embedded store would return, or nil for nil. req is the core's request, as a value. It
// says how an unknown outcome is typed. If it is nil or only reads, such an error is retryable instead.
//
// Only the server's Error detail, or a connection that was never made, proves that nothing was written. If ctx has ended, an error
// that is neither a refusal nor a conflict also matches the context's.
func DecodeError(ctx context.Context, req any, err error) error {
	if err == nil {
		return nil
	}
	ended := contextError(ctx)
	if detail := detailOf(err); detail != nil {
		return answerOf(req, detail, ended)
	}
	// The transport's error can wrap the context's cause, which may be a typed error about another request.
	cause := &noAnswerError{err}
	if ended != nil {
		cause = &noAnswerError{ended}
	}
	isUnsent := wasNeverSent(err)
	if unknown := unknownOutcome(req, cause); unknown != nil && !isUnsent {
		return unknown
	}
	switch {
	case ended != nil:
		return &store.NotTakenError{Err: cause}
	case isUnsent:
		return &store.UnavailableError{Reason: "the countersign server can't be reached", Err: cause}
	}
	return &store.UnavailableError{Reason: "the call has ended without an answer of a countersign server", Err: cause}
}

// DecodeDetail is [DecodeError] for the error of one item in a response.
func DecodeDetail(req any, m *pb.Error) error {
	if m == nil {
		return nil
	}
	return answerOf(req, m, nil)
}

// IsAnswer reports whether an error of [DecodeError] is from a server, and not from a proxy or the network.
func IsAnswer(err error) bool {
	_, isBroken := errors.AsType[*noAnswerError](err)
	return err != nil && !isBroken
}

// A noAnswerError is why a call has ended without the Error detail.
type noAnswerError struct{ err error }

func (e *noAnswerError) Error() string { return e.err.Error() }
func (e *noAnswerError) Unwrap() error { return errkind.Without(e.err) }

// contextError is [countersign.ContextError], a little early. A call's timeout is sent in whole milliseconds, so the server can give
// up just before the context ends.
func contextError(ctx context.Context) error {
	if err := countersign.ContextError(ctx); err != nil {
		return err
	}
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) <= time.Millisecond {
		return context.DeadlineExceeded
	}
	return nil
}

// detailOf returns nil if the peer has sent no Error that can be read.
func detailOf(err error) *pb.Error {
	failure, ok := errors.AsType[*connect.Error](err)
	if !ok || !failure.IsRemote() {
		return nil
	}
	m := &pb.Error{}
	for _, detail := range failure.Details() {
		isOurs := detail.Type == string(proto.MessageName(m))
		if isOurs && proto.Unmarshal(detail.Value, m) == nil {
			return m
		}
	}
	return nil
}

// answerOf decodes a server's error. The kind decides: a type that is unknown or has another kind is dropped, and a kind that is
// unknown promises nothing. ended is the error of the call's context, or nil.
func answerOf(req any, m *pb.Error, ended error) error {
	answer := &answerError{message: m.GetMessage(), ended: ended}
	switch m.GetKind() {
	case kindRefused:
		answer.kind, answer.ended = countersign.ErrRefused, nil
	case kindConflict:
		answer.kind, answer.ended = countersign.ErrConflict, nil
	case kindRetryable:
		if ended != nil {
			return &store.NotTakenError{Err: ended}
		}
		answer.kind = countersign.ErrRetryable
	default:
		if unknown := unknownOutcome(req, answer); unknown != nil {
			return unknown
		}
		return &store.UnavailableError{Reason: "the countersign server has failed", Err: answer}
	}
	if typed := decodeDetails(m); errors.Is(typed, answer.kind) {
		if denied, ok := errors.AsType[*DeniedError](typed); ok {
			denied.Scope = cmp.Or(denied.Scope, scopeOfRequest(req))
		}
		return typed
	}
	return answer
}

// scopeOfRequest returns the scope that a request names, or zero. A server that denies a call without reading it can't tell.
func scopeOfRequest(req any) countersign.Scope {
	v := reflect.ValueOf(req)
	if v.Kind() != reflect.Struct {
		return countersign.Scope{}
	}
	for _, name := range []string{"Scope", "Flow", "Sequence", "Namespace", "EventStore"} {
		field := v.FieldByName(name)
		if !field.IsValid() {
			continue
		}
		switch value := field.Interface().(type) {
		case countersign.Scope:
			return scopeOrDefault(value)
		case countersign.Namespace:
			return scopeOrDefault(jobstep.Scope(value))
		case string:
			return countersign.Scope{EventStore: cmp.Or(value, countersign.DefaultScope().EventStore)}
		default:
			return scopeOfRequest(value)
		}
	}
	return countersign.Scope{}
}

// An answerError is a server's error that has no type in this release.
type answerError struct {
	message string
	kind    error // nil if it is the cause of another error
	ended   error // the context's error, or nil
}

func (e *answerError) Error() string        { return cmp.Or(e.message, "remote: the server gives no reason") }
func (e *answerError) Is(target error) bool { return e.kind != nil && target == e.kind }
func (e *answerError) Unwrap() error        { return e.ended }

// wasNeverSent reports whether the call has failed while its connection was being made. Package http repeats a POST on a new
// connection only if the server can't have taken it on the old one.
func wasNeverSent(err error) bool {
	if op, ok := errors.AsType[*net.OpError](err); ok {
		return op.Op == "dial" || op.Op == "proxyconnect"
	}
	_, isUntrusted := errors.AsType[*tls.CertificateVerificationError](err)
	return isUntrusted || errors.Is(err, http.ErrSchemeMismatch)
}

// unknownOutcome returns nil for a request that writes nothing.
func unknownOutcome(req any, cause error) error {
	ofQueue := func(op string) error { return &occurrence.UnknownOutcomeError{Op: op, Err: cause} }
	switch r := req.(type) {
	case nil, trigger.ReadTriggers, occurrence.ReadOccurrence, occurrence.ObserveOccurrences, eventlog.ReadEvents, receipt.Key, receipt.ListReceipts,
		flowstore.Ref:
		return nil
	case trigger.RegisterTriggers:
		return &trigger.UnknownOutcomeError{Err: cause}
	case occurrence.RecordOccurrences:
		return ofQueue("record")
	case occurrence.ClaimOccurrences:
		return ofQueue("claim")
	case occurrence.RenewLease:
		return ofQueue("renew")
	case occurrence.CompleteOccurrence:
		return ofQueue("complete")
	case occurrence.FailOccurrence:
		return ofQueue("fail")
	case occurrence.ReleaseOccurrence:
		return ofQueue("release")
	case occurrence.RetryQuarantined:
		return ofQueue("retry quarantined")
	case occurrence.CancelOccurrence:
		return ofQueue("cancel")
	case occurrence.ConfigureLimitKey:
		return ofQueue("configure")
	case flowstore.Send:
		return ofQueue("signal")
	case flowstore.Cancel:
		return ofQueue("cancel")
	case eventlog.RegisterEventTypes:
		return &eventlog.UnknownOutcomeError{Op: eventlog.OpRegisterEventTypes, Err: cause}
	case eventlog.AppendEvents: // From is 0: the client does not know where the sequence ended
		return &eventlog.UnknownOutcomeError{Op: eventlog.OpAppend, Sequence: r.Sequence.Named(), Err: cause}
	case receipt.AppendWithReceipt:
		return &receipt.UnknownOutcomeError{Key: r.Key(), Err: cause}
	case receipt.RecordEffect:
		return &receipt.UnknownOutcomeError{Key: r.Key, Err: cause}
	}
	return ofQueue("call") // a request that is not listed may write
}
