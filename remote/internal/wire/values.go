package wire

import (
	"cmp"
	"fmt"
	"math"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// The range of a Timestamp.
var (
	firstTime = time.Date(1, time.January, 1, 0, 0, 0, 0, time.UTC)
	lastTime  = time.Date(9999, time.December, 31, 23, 59, 59, 999_999_999, time.UTC)
)

// EncodeTime returns nil for the zero time. A time outside the years 1 to 9999 becomes the nearest one within them. Only a result
// can have such a time, if a store's clock is that far off.
func EncodeTime(t time.Time) *timestamppb.Timestamp {
	switch {
	case t.IsZero():
		return nil
	case t.Before(firstTime):
		t = firstTime
	case t.After(lastTime):
		t = lastTime
	}
	return timestamppb.New(t)
}

// DecodeTime returns the zero time for nil. The error is a [*countersign.MalformedError] that names field.
func DecodeTime(field string, t *timestamppb.Timestamp) (time.Time, error) {
	if t == nil {
		return time.Time{}, nil
	}
	if !t.IsValid() {
		return time.Time{}, &countersign.MalformedError{Field: field, Reason: "is not a valid time in the years 1 to 9999"}
	}
	return t.AsTime(), nil
}

// EncodeDuration returns nil for 0.
func EncodeDuration(d time.Duration) *durationpb.Duration {
	if d == 0 {
		return nil
	}
	return durationpb.New(d)
}

// DecodeDuration returns 0 for nil. The error is a [*countersign.MalformedError] that names field.
func DecodeDuration(field string, d *durationpb.Duration) (time.Duration, error) {
	if d == nil {
		return 0, nil
	}
	decoded := d.AsDuration() // which stops at the ends of its range
	isExact := int64(decoded/time.Second) == d.GetSeconds() && int32(decoded%time.Second) == d.GetNanos()
	if !isExact {
		return 0, &countersign.MalformedError{Field: field, Reason: "is not a valid duration of at most 292 years"}
	}
	return decoded, nil
}

// narrow stops at the ends of the range instead of wrapping around. Check keeps the numbers of requests far inside it.
func narrow(n int) int32 { return int32(min(max(n, math.MinInt32), math.MaxInt32)) }

// EncodeScope returns nil for the zero scope.
func EncodeScope(s countersign.Scope) *pb.Scope {
	if s == (countersign.Scope{}) {
		return nil
	}
	return &pb.Scope{EventStore: s.EventStore, Namespace: s.Namespace, Application: s.Application}
}

// DecodeScope returns [countersign.DefaultScope] for an absent or empty scope.
func DecodeScope(m *pb.Scope) countersign.Scope {
	return scopeOrDefault(countersign.Scope{EventStore: m.GetEventStore(), Namespace: m.GetNamespace(), Application: m.GetApplication()})
}

func scopeOrDefault(s countersign.Scope) countersign.Scope {
	return cmp.Or(s, countersign.DefaultScope())
}

func eventStoreOrDefault(name string) string {
	return cmp.Or(name, countersign.DefaultScope().EventStore)
}

func encodeNamespace(n countersign.Namespace) *pb.Namespace {
	return &pb.Namespace{EventStore: n.EventStore, Name: n.Name}
}

// decodeNamespace has a default only for an absent namespace. An empty name may be a tenant's that was lost on the way, and stays
// malformed.
func decodeNamespace(m *pb.Namespace) countersign.Namespace {
	if m == nil {
		scope := countersign.DefaultScope()
		return countersign.Namespace{EventStore: scope.EventStore, Name: scope.Namespace}
	}
	return countersign.Namespace{EventStore: m.GetEventStore(), Name: m.GetName()}
}

func decodeSequence(ns *pb.Namespace, name string) eventlog.Sequence {
	return eventlog.Sequence{Namespace: decodeNamespace(ns), Name: name}.Named()
}

// decodeJSON returns the bytes of a field that is marked "JSON text", or nil if it is empty.
func decodeJSON(text string) []byte {
	if text == "" {
		return nil
	}
	return []byte(text)
}

// convertAll returns nil for an empty list.
func convertAll[From, To any](list []From, convert func(From) To) []To {
	if len(list) == 0 {
		return nil
	}
	converted := make([]To, len(list))
	for i, item := range list {
		converted[i] = convert(item)
	}
	return converted
}

// notNil is for the results in which an embedded store has an empty list.
func notNil[T any](list []T) []T {
	if list == nil {
		return []T{}
	}
	return list
}

// A decoder keeps the first error in a message, so that a conversion can be one struct literal.
type decoder struct{ err error }

func (d *decoder) fail(err error) {
	if d.err == nil {
		d.err = err
	}
}

func (d *decoder) time(field string, t *timestamppb.Timestamp) time.Time {
	decoded, err := DecodeTime(field, t)
	d.fail(err)
	return decoded
}

func (d *decoder) duration(field string, m *durationpb.Duration) time.Duration {
	decoded, err := DecodeDuration(field, m)
	d.fail(err)
	return decoded
}

// required returns a text that each true response has. So the empty answer of something that is no server is no success.
func (d *decoder) required(field, text string) string {
	if text == "" {
		d.fail(&countersign.MalformedError{Field: field, Reason: "is empty"})
	}
	return text
}

// decodedResult returns the result, or the decoder's error without its kind: a bad response does not refuse the request.
func decodedResult[T any](d *decoder, result T) (T, error) {
	if d.err != nil {
		var none T
		return none, fmt.Errorf("the response can't be read: %s", d.err.Error())
	}
	return result, nil
}

// Text returns s as valid UTF-8, which each string of a message must be.
func Text(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }

// cutText returns s as valid UTF-8 of at most limit bytes.
func cutText(s string, limit int) string {
	s = Text(s[:min(len(s), limit+utf8.UTFMax)])
	if len(s) <= limit {
		return s
	}
	return strings.ToValidUTF8(s[:limit], "")
}

// rewriteTexts replaces each string of a message, at any depth. It skips maps, which only requests have.
func rewriteTexts(m protoreflect.Message, rewrite func(string) string) {
	m.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		isText := field.Kind() == protoreflect.StringKind
		isMessage := field.Kind() == protoreflect.MessageKind && !field.IsMap()
		switch {
		case isText && field.IsList():
			for i := range value.List().Len() {
				text := rewrite(value.List().Get(i).String())
				value.List().Set(i, protoreflect.ValueOfString(text))
			}
		case isText:
			m.Set(field, protoreflect.ValueOfString(rewrite(value.String())))
		case isMessage && field.IsList():
			for i := range value.List().Len() {
				rewriteTexts(value.List().Get(i).Message(), rewrite)
			}
		case isMessage:
			rewriteTexts(value.Message(), rewrite)
		}
		return true
	})
}
