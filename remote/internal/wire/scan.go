package wire

import (
	"errors"
	"fmt"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
)

// The server scans a request before it decodes it. An empty message takes two or three bytes of a request and some hundred in
// memory, so its lists must be counted before anything is allocated. The scan also finds unknown fields. No request contains its
// own type, so the scan's depth is bounded by store.proto.

// MaxItems is more than the messages and list items of the largest valid request: an append in which each event has all its tags.
// The limit of each list is not enough, because the binary format joins the lists of a message that is sent several times.
const MaxItems = 2 * eventlog.MaxEvents * eventlog.MaxTags

// An itemCount counts the messages and list items of a request.
type itemCount int

func (c *itemCount) add() error {
	*c++
	if *c > MaxItems {
		return &countersign.LimitError{Field: "request", Unit: "items", Limit: MaxItems, Actual: int64(*c)}
	}
	return nil
}

// listLimit returns the greatest length of a list or a map, as store.proto states it.
func listLimit(field protoreflect.FieldDescriptor) int {
	switch field.Name() {
	case "tags", "event_types", "concurrency_scopes", "reasons":
		return 100
	}
	return 1_000
}

func checkListLength(field protoreflect.FieldDescriptor, length int) error {
	limit := listLimit(field)
	if length <= limit {
		return nil
	}
	name := strings.ReplaceAll(string(field.Name()), "_", " ")
	return &countersign.LimitError{Field: name, Unit: "items", Limit: int64(limit), Actual: int64(length)}
}

// unknownField refuses a field, which is named by its quoted name or its number.
func unknownField(message protoreflect.MessageDescriptor, field string) error {
	return &countersign.MalformedError{
		Field:  fmt.Sprintf("field %s of %s", field, message.Name()),
		Reason: reasonUnknownField,
	}
}

// reasonUnknownField must stay as it is, because clients recognise it.
const reasonUnknownField = "is unknown to this server: correct it, leave it out, or upgrade the server"

// UnknownField returns the field for which a server has refused a request, because it does not know it.
func UnknownField(err error) (field string, ok bool) {
	malformed, ok := errors.AsType[*countersign.MalformedError](err)
	if !ok || malformed.Reason != reasonUnknownField {
		return "", false
	}
	return malformed.Field, true
}
