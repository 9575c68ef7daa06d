// Package redact decides what can be stored and logged of an error that a user's function has returned. Such a text can quote a secret
// or personal data. Packages ack and jobcall use it. It only reads errors.
package redact

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errorgroup"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/once"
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

// Unmarked returns the error inside the marks of [runner.Never] and [runner.NotDone], or err itself.
func Unmarked(err error) error { return runner.WithoutNotDone(runner.Unmarked(err)) }

// ownValues are the errors of the library and of contexts that have no type of their own.
var ownValues = []error{
	context.Canceled, context.DeadlineExceeded, runner.ErrStuck, runner.ErrAborted, runner.ErrBusy,
	countersign.ErrRefused, countersign.ErrConflict, countersign.ErrRetryable, countersign.ErrUnknownOutcome, countersign.ErrMalformed,
}

// quietPackages have errors that quote no message. Those of the event log can quote a unique value.
var quietPackages = []string{"", "/ack", "/durable", "/trigger", "/once", "/occurrence", "/receipt", "/store", "/internal/broker", "/internal/redact", "/internal/runner"}

// describePanic leaves out the value and the stack, which can quote data. The name of a function can't.
func describePanic(err *runner.PanicError) string {
	if function := errorgroup.PanickingFunction(err.Error()); function != "" {
		return "the handler has panicked in " + function
	}
	return "the handler has panicked"
}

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
		return repeat.WithoutURLSecrets(marked), true
	}
	if panicked, ok := errors.AsType[*runner.PanicError](err); ok {
		return describePanic(panicked), true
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
	t := reflect.TypeOf(err)
	if t.Comparable() && slices.Contains(ownValues, err) {
		return true
	}
	if t == reflect.TypeFor[*once.RefusedError]() || isContextError(err) { // they quote an error that they don't unwrap
		return false
	}
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	path, isInside := strings.CutPrefix(t.PkgPath(), reflect.TypeFor[countersign.Scope]().PkgPath())
	return isInside && slices.Contains(quietPackages, path)
}

// isContextError reports whether err is from [countersign.ContextError], for a context with a cause.
func isContextError(err error) bool {
	return countersign.KindOf(err) == nil && slices.Contains([]error{context.Canceled, context.DeadlineExceeded}, errors.Unwrap(err))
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
