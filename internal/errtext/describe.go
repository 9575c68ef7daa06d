package errtext

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

type safe struct{ err error }

func (e *safe) Error() string { return fmt.Sprint(e.err) }
func (e *safe) Unwrap() error { return e.err }

// Safe marks an error whose text can be kept. Safe(nil) is nil.
func Safe(err error) error {
	if err == nil {
		return nil
	}
	return &safe{err}
}

// IsSafe reports whether an error was marked by [Safe].
func IsSafe(err error) bool {
	_, isMarked := errors.AsType[*safe](err)
	return isMarked
}

type constant struct{ text string }

func (e *constant) Error() string { return e.text }

// New is [errors.New] for an error of the library whose text [Describe] keeps.
func New(text string) error { return &constant{text} }

// A redacted error says itself what is safe to keep of it.
type redacted interface {
	error
	Redacted() string
}

// quotingTypes are in quietPackages, but quote an error that they don't unwrap.
var quotingTypes = []string{"*once.RefusedError", "*countersign.contextError"}

// quietPackages have errors that quote no message. Those of the event log can quote a unique value.
var quietPackages = []string{"", "/ack", "/durable", "/trigger", "/once", "/occurrence", "/receipt", "/store", "/internal/broker", "/internal/errtext", "/internal/runner"}

// Describe returns what is safe to say about an error: the text of the library's own errors, and the type of all others. hasText is
// false if that is nothing but a type.
func Describe(err error) (text string, hasText bool) {
	name := fmt.Sprintf("%T", err)
	defer func() {
		if recover() != nil { // a method of a nil pointer
			text = name
			hasText = false
		}
	}()
	if marked, ok := errors.AsType[*safe](err); ok {
		return WithoutURLSecrets(marked), true
	}
	if own, ok := errors.AsType[redacted](err); ok && isOwn(own) {
		return own.Redacted(), true
	}
	causes := causesOf(err)
	if !isOwn(err) {
		for _, cause := range causes {
			if text, hasText := Describe(cause); hasText {
				return text, true
			}
		}
		if coded, hasCode := errors.AsType[sqlError](err); hasCode {
			name += fmt.Sprintf(" (SQLSTATE %.5s)", coded.SQLState())
		}
		return name, false
	}
	text = err.Error()
	hasText = len(causes) == 0
	for _, cause := range causes {
		safeText, causeHasText := Describe(cause)
		hasText = hasText || causeHasText || text != cause.Error()
		if cause.Error() != "" {
			text = strings.ReplaceAll(text, cause.Error(), safeText)
		}
	}
	return text, hasText
}

// An sqlError comes from a driver for Postgres. Its text can quote a row, but its code can't.
type sqlError interface {
	error
	SQLState() string
}

func isOwn(err error) bool {
	if err == context.Canceled || err == context.DeadlineExceeded { //nolint:errorlint // what wraps them is judged apart
		return true
	}
	t := reflect.TypeOf(err)
	if slices.Contains(quotingTypes, t.String()) {
		return false
	}
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	path, isInside := strings.CutPrefix(t.PkgPath(), "github.com/countersign/countersign")
	return isInside && slices.Contains(quietPackages, path)
}

// causesOf returns the errors that err wraps.
func causesOf(err error) []error {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		return joined.Unwrap()
	}
	if cause := errors.Unwrap(err); cause != nil {
		return []error{cause}
	}
	var hidden error
	if masked, ok := err.(interface{ As(any) bool }); ok && masked.As(&hidden) { // see errkind.Without
		return []error{hidden}
	}
	return nil
}
