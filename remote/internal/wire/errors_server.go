package wire

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"

	"connectrpc.com/connect/v2"
	"connectrpc.com/connect/v2/connecthttp"
	"connectrpc.com/connect/v2/connectproto"
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/store"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// The metadata that repeats an Error's kind and type.
const (
	kindHeader = "Countersign-Kind"
	typeHeader = "Countersign-Type"
)

// EncodeError returns what the caller is told of err, which must not be nil, and sets the metadata of the call that ctx belongs to.
// The result unwraps to err.
//
// No text of err is sent, except the fields of the typed errors that store.proto lists. An error without a kind is an unknown
// outcome, unless it is one with which connect refuses a request.
func EncodeError(ctx context.Context, err error) *connect.Error {
	d := describe(err)
	info, ok := connect.CallInfoForServerContext(ctx)
	if !ok {
		return d.trailerError().WithCause(err)
	}
	isConnect := info.Protocol == connect.ProtocolNameConnect
	metadata := info.ResponseTrailer()
	if isConnect && info.Spec.StreamType == connect.StreamTypeUnary {
		metadata = info.ResponseHeader()
	}
	d.setMetadata(metadata.Set)
	if isConnect {
		return d.connectError(maxBodyErrorBytes).WithCause(err)
	}
	return d.trailerError().WithCause(err)
}

// WriteError is [EncodeError] for a request that has not reached connect. It answers in the request's protocol.
func WriteError(w http.ResponseWriter, r *http.Request, err error) {
	d := describe(err)
	contentType := r.Header.Get("Content-Type")
	hasTrailers := strings.HasPrefix(contentType, "application/grpc") && !strings.HasPrefix(contentType, "application/grpc-web")
	if hasTrailers {
		w.Header()["Content-Length"] = nil // nginx takes a response with the length 0 for complete, and drops its trailers
	} else {
		d.setMetadata(w.Header().Set)
	}
	_ = connecthttp.NewErrorWriter().Write(w, r, d.trailerError()) // it only fails if the caller has gone
	if hasTrailers {
		d.setMetadata(func(name, value string) { w.Header().Set(http.TrailerPrefix+name, value) })
	}
}

// EncodeDetail is [EncodeError] for the error of one item in a response. A thousand of them have at most 3 MiB.
func EncodeDetail(err error) *pb.Error {
	detail := describe(err).detail
	fitError(detail, minErrorBytes)
	return detail
}

// EncodeViolations returns the detail for the response of an append, if err lists violations. Otherwise it returns nil.
func EncodeViolations(err error) *pb.Error {
	detail := describe(err).detail
	if detail.GetViolations() == nil && detail.GetScopesViolated() == nil {
		return nil
	}
	fitError(detail, maxBodyErrorBytes)
	return detail
}

// IsWithheld reports whether the caller is not told the cause of err, because it may name hosts, statements or other tenants. Then
// only the server's log can have it.
func IsWithheld(err error) bool { return err != nil && describe(err).isWithheld }

// A description is all that a caller is told of an error.
type description struct {
	code       connect.Code
	detail     *pb.Error
	isWithheld bool
}

func (d description) setMetadata(set func(name, value string)) {
	set(kindHeader, d.detail.GetKind())
	if d.detail.GetType() != "" {
		set(typeHeader, d.detail.GetType())
	}
}

// trailerError returns an error that fits into trailers. The message is sent three times, so it makes room for a long detail.
func (d description) trailerError() *connect.Error {
	fitError(d.detail, maxBodyErrorBytes)
	if proto.Size(d.detail) > shortTrailerErrorBytes {
		d.detail.Message = cutText(d.detail.GetMessage(), shortMessageBytes)
	}
	return d.connectError(maxTrailerErrorBytes)
}

// connectError cuts the detail to limit bytes.
func (d description) connectError(limit int) *connect.Error {
	fitError(d.detail, limit)
	detail, _ := connectproto.NewErrorDetail(d.detail) // it only fails for invalid UTF-8, which fitError has repaired
	return connect.NewError(d.code, d.detail.GetMessage()).WithDetail(detail)
}

// describe takes the kind from err, and the type from the outermost typed error in it. It makes the message from the detail and
// not from err, so that no wrapper and no cause adds any text.
func describe(err error) description {
	if countersign.KindOf(err) == nil {
		return describeKindless(err)
	}
	kind := kindName(err)
	var scope countersign.Scope
	if scoped, ok := errors.AsType[*scopedError](err); ok {
		scope = scoped.scope
	}
	d, ok := findTyped(err, kind, scope)
	if !ok {
		return describeUntyped(err, kind)
	}
	m := d.detail.ProtoReflect()
	d.detail.Kind = kind
	d.detail.Type = string(m.WhichOneof(m.Descriptor().Oneofs().ByName("details")).Name())
	if typed := decodeDetails(d.detail); typed != nil {
		d.detail.Message = advised(d.detail, typed.Error())
	}
	return d
}

// kindName returns the value of Error.kind. If joined errors have several kinds, an unknown outcome comes first: the others promise
// that nothing was written.
func kindName(err error) string {
	switch {
	case errors.Is(err, countersign.ErrUnknownOutcome):
		return kindUnknown
	case errors.Is(err, countersign.ErrRefused):
		return kindRefused
	case errors.Is(err, countersign.ErrConflict):
		return kindConflict
	case errors.Is(err, countersign.ErrRetryable):
		return kindRetryable
	}
	return kindUnknown
}

// findTyped searches the tree of err from the outside. Unlike [errors.As], it stops where [errkind.Without] hides a
// cause.
func findTyped(err error, kind string, scope countersign.Scope) (description, bool) {
	if d, ok := encodeDetails(err, scope); ok {
		return d, kindName(err) == kind
	}
	var causes []error
	switch wrapper := err.(type) { //nolint:errorlint // this is the search
	case interface{ Unwrap() error }:
		causes = []error{wrapper.Unwrap()}
	case interface{ Unwrap() []error }:
		causes = wrapper.Unwrap()
	}
	for _, cause := range causes {
		if d, ok := findTyped(cause, kind, scope); ok {
			return d, true
		}
	}
	return description{}, false
}

// describeUntyped keeps only what [errors.Is] can tell.
func describeUntyped(err error, kind string) description {
	const seeLog = "; the server's log says why"
	var d description
	switch {
	case kind == kindUnknown:
		d = untyped(connect.CodeUnknown, kind, "remote: the request may or may not have been carried out"+seeLog)
	case kind == kindConflict:
		d = untyped(connect.CodeAborted, kind, "remote: another writer was faster; read again and retry")
	case kind == kindRetryable:
		d = describe(&store.UnavailableError{})
	case errors.Is(err, countersign.ErrMalformed):
		d = describe(&countersign.MalformedError{Field: "request", Reason: "is malformed" + seeLog})
	case errors.Is(err, errors.ErrUnsupported):
		d = describe(&store.UnsupportedError{Capability: "this call"})
	default:
		d = untyped(connect.CodeFailedPrecondition, kind, "remote: the store refuses the request"+seeLog)
	}
	d.isWithheld = true
	return d
}

// describeKindless knows the errors with which connect ends a call before it has a request. Their texts are about that request.
func describeKindless(err error) description {
	if failure, ok := err.(*connect.Error); ok && !failure.IsRemote() { //nolint:errorlint // a wrapped one may be from a store that has acted
		switch code := failure.Code(); code {
		case connect.CodeResourceExhausted:
			// The request was not read to its end, so its size is not known.
			d := describe(&countersign.LimitError{Field: "request", Unit: "bytes", Limit: MaxRequestBytes, Actual: MaxRequestBytes + 1})
			d.code = code
			d.detail.Message = "remote: the request has more than 32 MiB; send smaller batches"
			return d
		case connect.CodeInvalidArgument, connect.CodeUnimplemented:
			return untyped(code, kindRefused, "remote: "+failure.Message())
		}
	}
	return describeUntyped(err, kindUnknown)
}

func untyped(code connect.Code, kind, message string) description {
	return description{code: code, detail: &pb.Error{Kind: kind, Message: message}}
}

// advice is for the problems whose remedy in the core names Go's API. It is found by the beginning of a problem. The Go client makes
// its errors from their details, and so keeps the core's remedies.
var advice = []struct{ problem, remedy string }{
	{"event store is empty", `a scope or a namespace needs its field eventStore, which is usually "default"`},
	{"namespace is empty", "set the field namespace of the scope, or the field name of the namespace"},
	{"trigger is empty", `name the job kind, such as "send-invoice"`},
	{"idempotency id is empty", `set idempotencyId to an id from your data, such as "order-42"`},
	{"occurrence id is not a SHA-256", "pass the id that RecordOccurrence has returned, and not the idempotency id"},
	{"it is not JSON: ", "set payload to an object, such as {}, or to a string with JSON text"},
	{"flow's name is empty", `set flow to the name of the flow, such as "checkout"`},
	{"flow's id is empty", `set flowId to the idempotency id with which it was started, such as "order-42"`},
	{"signal's name is empty", `set signal to the name that the flow waits for, such as "paid"`},
	{"signal's id is empty", "set signalId to an id that is the same when you repeat the call, such as that of your job"},
	{"signal is not JSON", "set payload to an object, such as {}, or to a string with JSON text"},
	{"attempt limit is not between ", "correct attempts in the definition, or leave it out"},
	{"limit of live leases is not between ", "correct concurrency in the definition, or leave it out"},
	{"rate limit's ", `write it as in {"count": 10, "period": "1s"}`},
	{"record has both a delay and a time", "set either delay or notBefore"},
	{"record is to replace another one, and has no unique key", "set uniqueKey together with replace"},
}

// advised returns the message of a typed error with a remedy that a caller in any language can follow.
func advised(detail *pb.Error, message string) string {
	problem := detail.GetMalformed().GetField() + " " + detail.GetMalformed().GetReason()
	if violations := detail.GetPayloadInvalid().GetViolations(); len(violations) == 1 {
		problem = violations[0].GetMessage()
	}
	for _, a := range advice {
		if end := strings.LastIndex(message, problem); end >= 0 && strings.HasPrefix(problem, a.problem) {
			return message[:end] + problem + "; " + a.remedy
		}
	}
	return message
}

// Newer versions of nginx pass on only 4 KiB of trailers. Those have the message percent-encoded, at up to three times its size, and
// the message and the detail in base64. Both 3 × 512 + (512 + 1,200) × 4 / 3 and 3 × 128 + (128 + 2,450) × 4 / 3 are about 3,820
// bytes. The rest is for the names and the other trailers.
const (
	maxMessageBytes        = 512
	shortTrailerErrorBytes = 1_200 // a longer detail in trailers has a short message
	shortMessageBytes      = 128
	maxTrailerErrorBytes   = 2_450   // holds a lost lease with the longest names
	maxBodyErrorBytes      = 3 << 20 // of all errors in one response
	minErrorBytes          = 3_000   // holds each error that has no list, with the longest names
)

// fitError makes the texts of m valid UTF-8, and cuts it to limit bytes. It drops the last violations first.
// If one alone is too large, it cuts the longest texts.
func fitError(m *pb.Error, limit int) {
	rewriteTexts(m.ProtoReflect(), Text)
	m.Message = cutText(m.GetMessage(), maxMessageBytes)
	if proto.Size(m) <= limit {
		return
	}
	dropViolations(m, limit)
	for longest := limit; proto.Size(m) > limit; longest = longest * 3 / 4 {
		rewriteTexts(m.ProtoReflect(), func(text string) string { return cutText(text, longest) })
	}
}

func dropViolations(m *pb.Error, limit int) {
	switch details := m.GetDetails().(type) {
	case *pb.Error_PayloadInvalid_:
		keepFirst(m, &details.PayloadInvalid.Violations, limit)
	case *pb.Error_Violations_:
		dropEventViolations(m, &details.Violations.Violations, limit)
	case *pb.Error_ScopesViolated_:
		keepFirst(m, &details.ScopesViolated.Violations, limit)
		scope := details.ScopesViolated.GetViolations()[0].GetScope()
		for len(scope.GetEventTypes()) > 1 && proto.Size(m) > limit {
			scope.EventTypes = scope.EventTypes[:len(scope.EventTypes)-1]
		}
	}
}

// dropEventViolations also keeps the first violation of a schema, because receipt.RefusesDelivery looks for one.
func dropEventViolations(m *pb.Error, list *[]*pb.Error_EventViolation, limit int) {
	all := *list
	keepFirst(m, list, limit)
	i := slices.IndexFunc(all, func(v *pb.Error_EventViolation) bool { return v.GetKind() == string(eventlog.SchemaViolation) })
	if i >= len(*list) {
		ofSchema := all[i]
		keepFirst(m, list, limit-sizeInList(ofSchema))
		*list = append(*list, ofSchema)
	}
}

// keepFirst shortens a list in m until m has at most limit bytes, or the list has one item.
func keepFirst[Item proto.Message](m *pb.Error, list *[]Item, limit int) {
	excess := proto.Size(m) - limit
	for excess > 0 && len(*list) > 1 {
		last := len(*list) - 1
		excess -= sizeInList((*list)[last])
		*list = (*list)[:last]
	}
}

// sizeInList counts the tag and the length of an item, too.
func sizeInList(item proto.Message) int { return 1 + protowire.SizeBytes(proto.Size(item)) }
