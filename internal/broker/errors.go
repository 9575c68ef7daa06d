package broker

import (
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/relay"
)

// Closed returns the error with which a source ends. It matches cause and [countersign.ErrClosed],
// without the text of that, which is about stores.
func Closed(module string, cause error) error {
	return &causedError{text: module + ": no more messages can come: " + cause.Error(), kind: countersign.ErrClosed, cause: cause}
}

// Paused returns the error of a running source that has found an unsafe setting. At the start, that refusal ends the
// consumer. Later it would end the whole service because of a change at the broker, so the result matches neither the
// refusal nor its kind. The source must take no messages until the setting is safe again.
func Paused(refusal error) error {
	return errors.New("the source is paused until a setting at the broker is corrected: " + refusal.Error())
}

// PublisherClosed returns the error of a publisher after its Close. It matches [countersign.ErrClosed], without the text of that.
func PublisherClosed(module string) error {
	cause := errors.New(module + ": the publisher is closed")
	return &causedError{text: cause.Error(), kind: countersign.ErrClosed, cause: cause}
}

// Lapsed returns the error of an Extend whose message the broker has taken back. It matches [countersign.ErrRefused].
func Lapsed(module string) error {
	cause := errors.New(module + ": the broker has taken the message back")
	return ack.Safe(&causedError{text: cause.Error(), kind: countersign.ErrRefused, cause: cause})
}

// DestinationField names where a publisher takes the destination from: an option, or else the message's Kind.
func DestinationField(option string, isSet bool) string {
	if isSet {
		return option
	}
	return "Kind, the default for " + option + ","
}

// TooLarge returns the error that parks a message above the broker's size limit. It has a
// [*countersign.LimitError]; limit is 0 if the broker doesn't say. If the client has reported a cause, the error has its text.
func TooLarge(size, limit int, cause error) error {
	tooLarge := &countersign.LimitError{Field: "message", Unit: "bytes", Limit: int64(limit), Actual: int64(size)}
	if cause == nil {
		return relay.Never(tooLarge)
	}
	return relay.Never(&causedError{text: cause.Error(), kind: tooLarge, cause: cause})
}

// A causedError gives a client's error one of the library's kinds.
type causedError struct {
	text  string
	kind  error
	cause error
}

func (e *causedError) Error() string { return e.text }

func (e *causedError) Unwrap() []error { return []error{e.kind, errkind.Without(e.cause)} }
