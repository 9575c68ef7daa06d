package storetest

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"go/token"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/trigger"
)

// is reports whether the error has this type.
func is[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}

// A request is a value of the type that its method takes. So the type says which method to call.
// These two have no type in the library:
type (
	// readDefinitions is the request of [eventlog.Store.ReadDefinitions].
	readDefinitions struct{ EventStore string }

	// A transaction sends requests in one transaction. Its body goes on after a refusal.
	transaction struct {
		Requests []any
		RollBack bool // the body returns errBody in the end
		Careless bool // the body also goes on after errors of the database
	}
)

// Check reports whether the event store's name is valid.
func (r readDefinitions) Check() error {
	return countersign.CheckIdentity("event store", r.EventStore)
}

// errBody is the error with which the body of a transaction rolls it back.
var errBody = errors.New("storetest: the body rolls back")

// A recordResult is the result of one of several records. The error is a value, so that it is compared.
type recordResult struct {
	ID              string
	AlreadyRecorded bool
	Outcome         string
	Refusal         any
}

// recordedAnswer returns the answer to a request with one record as if it had only that.
func recordedAnswer(all []occurrence.Recorded, err error) answer {
	if err != nil || len(all) == 0 {
		return answered(all, err)
	}
	if len(all) == 1 {
		one := all[0]
		one.Err = nil
		return answered(one, all[0].Err)
	}
	results := make([]recordResult, len(all))
	a := answer{value: results}
	for i, r := range all {
		results[i] = recordResult{ID: r.ID, AlreadyRecorded: r.AlreadyRecorded}
		if r.Err != nil {
			results[i].Outcome, results[i].Refusal = outcomeOf(r.Err), typed(r.Err)
		} else {
			a.settlement, a.settles = r.Settlement, true
		}
	}
	return a
}

// inRecordingOrder sorts occurrences as they were recorded. No model can know their numbers.
func inRecordingOrder(all []occurrence.Occurrence) {
	slices.SortFunc(all, func(a, b occurrence.Occurrence) int { return cmp.Compare(a.Number, b.Number) })
	for i := range all {
		all[i].Number = 0
	}
}

// canonicalConstraint returns the same text for constraints with the same meaning.
func canonicalConstraint(body []byte) []byte {
	var c eventlog.Constraint
	if len(body) == 0 || json.Unmarshal(body, &c) != nil {
		return body
	}
	slices.SortFunc(c.Covers, func(a, b eventlog.Covered) int { return strings.Compare(a.Type, b.Type) })
	slices.Sort(c.RemovedBy)
	body, _ = json.Marshal(c)
	return body
}

// answer is what a method returned.
type answer struct {
	value      any // without its settlement; nil if there is none
	settles    bool
	settlement *countersign.Settlement
	err        error
	inner      []answer // of a transaction
}

func answered[V any](v V, err error) answer {
	a := answer{err: err}
	r := reflect.ValueOf(&v).Elem()
	if r.Kind() == reflect.Struct {
		if s := r.FieldByName("Settlement"); s.IsValid() {
			a.settlement, a.settles = s.Interface().(*countersign.Settlement)
			s.SetZero()
		}
	}
	// No model can know the incarnation of a sequence, so any of them counts as 1.
	switch v := any(&v).(type) {
	case *eventlog.Page:
		v.Incarnation = min(v.Incarnation, 1)
	case *eventlog.Tail:
		v.Incarnation = min(v.Incarnation, 1)
	}
	if isEmpty := r.IsZero() || r.Kind() == reflect.Slice && r.Len() == 0; err == nil || !isEmpty {
		a.value = v
	}
	return a
}

// isTransient reports whether the request can have failed because of the database, and not because
// of what it holds.
func (a answer) isTransient() bool {
	return errors.Is(a.err, countersign.ErrUnknownOutcome) || errors.Is(a.err, countersign.ErrRetryable) && a.outcome() != observerHeld
}

// The outcomes that the cases of this package expect. For a refusal, the outcome is the name of the
// error's type, in the form in which the fixtures have it.
const (
	accepted  = "accepted"
	duplicate = "duplicate" // nothing was written, because it was there before

	malformed        = "malformed"
	modeMismatch     = "state_mode_mismatch"
	overflow         = "position_overflow"
	positionConflict = "position_conflict"
	effectConflict   = "effect_identity_conflict"
	violations       = "violations"
	observerHeld     = "observer_held"
	staleObserver    = "stale_observer"
)

// outcome returns what became of the request.
func (a answer) outcome() string {
	if a.err != nil {
		return outcomeOf(a.err)
	}
	switch v := a.value.(type) {
	case durable.Committed:
		return acceptedUnless(v.Duplicate)
	case durable.ReceiptRecorded:
		return acceptedUnless(v.Duplicate)
	case eventlog.Registered:
		return acceptedUnless(!v.Changed)
	case receipt.Result:
		return acceptedUnless(v.AlreadyRecorded)
	case occurrence.Recorded:
		return acceptedUnless(v.AlreadyRecorded)
	case occurrence.Settled:
		return acceptedUnless(v.Already)
	case trigger.Registered:
		return acceptedUnless(!v.Changed)
	}
	return accepted
}

func acceptedUnless(known bool) string {
	if known {
		return duplicate
	}
	return accepted
}

var nextWord = regexp.MustCompile(`([a-z])([A-Z])`)

// outcomeOf returns the outcome that an error stands for.
func outcomeOf(err error) string {
	switch e := typed(err).(type) {
	case nil:
		switch {
		case errors.Is(err, countersign.ErrMalformed):
			return malformed
		case errors.Is(err, countersign.ErrRetryable):
			return "not_taken"
		}
		return "unexpected_error"
	case eventlog.SchemaError:
		return "schema_error"
	case occurrence.IDConflictError:
		return "id_conflict"
	case durable.IdentityConflictError:
		return string(e.Kind) + "_identity_conflict"
	default:
		name := strings.TrimSuffix(reflect.TypeOf(e).Name(), "Error")
		return strings.ToLower(nextWord.ReplaceAllString(name, "${1}_$2"))
	}
}

// typed returns the first error in err's tree that the packages of the contract define, as a value.
func typed(err error) any { return typedIn(err, modelledPackages) }

var modelledPackages = []string{
	reflect.TypeFor[durable.Head]().PkgPath(), reflect.TypeFor[eventlog.Event]().PkgPath(), reflect.TypeFor[receipt.Key]().PkgPath(),
	reflect.TypeFor[trigger.Trigger]().PkgPath(), reflect.TypeFor[occurrence.Lease]().PkgPath(),
}

// typedIn returns the first error in err's tree that one of the packages exports, as a value.
func typedIn(err error, packages []string) any {
	if v := reflect.ValueOf(err); v.Kind() == reflect.Pointer && slices.Contains(packages, v.Type().Elem().PkgPath()) && token.IsExported(v.Type().Elem().Name()) {
		return v.Elem().Interface()
	}
	switch e := any(err).(type) { // not errors.As: this function walks the tree itself
	case interface{ Unwrap() error }:
		return typedIn(e.Unwrap(), packages)
	case interface{ Unwrap() []error }:
		for _, err := range e.Unwrap() {
			if found := typedIn(err, packages); found != nil {
				return found
			}
		}
	}
	return nil
}

// checkKind returns an error unless err is nil or matches exactly one of the four kinds.
func checkKind(err error) error {
	n := 0
	for _, kind := range []error{countersign.ErrRefused, countersign.ErrConflict, countersign.ErrRetryable, countersign.ErrUnknownOutcome} {
		if errors.Is(err, kind) {
			n++
		}
	}
	if err != nil && n != 1 {
		return fmt.Errorf("the error must match one of ErrRefused, ErrConflict, ErrRetryable and ErrUnknownOutcome, it matches %d: %w", n, err)
	}
	return nil
}

// differs returns how the answer differs from the expected one, or "".
func (a answer) differs(want answer) string {
	if a.outcome() != want.outcome() {
		return fmt.Sprintf("want %s, got %s", want, a)
	}
	if len(a.inner) != len(want.inner) {
		return fmt.Sprintf("%d of %d requests of the transaction were carried out: %v", len(a.inner), len(want.inner), a.err)
	}
	for i, one := range a.inner {
		one.settlement = nil // askTogether has checked it
		if diff := one.differs(want.inner[i]); diff != "" {
			return fmt.Sprintf("request %d of the transaction: %s", i, diff)
		}
	}
	if errors.Is(want.err, errBody) {
		if a.err != want.err { //nolint:errorlint // it must come back as it is
			return fmt.Sprintf("Atomically must return the error of its body unchanged, got %v", a.err)
		}
		return ""
	}
	if a.err != nil {
		return a.errorDiffers(want)
	}
	if !sameText(a.value, want.value) {
		return "wrong result:\n" + diffLines(text(want.value), text(a.value))
	}
	if !a.settlement.Settled() {
		return fmt.Sprintf("the result is not settled: %s", a)
	}
	return ""
}

func (a answer) errorDiffers(want answer) string {
	if err := checkKind(a.err); err != nil {
		return err.Error()
	}
	if a.value != nil {
		return fmt.Sprintf("a call that returns an error must return a zero result, got %s", text(a.value))
	}
	if e, ok := errors.AsType[*eventlog.IncarnationError](a.err); ok {
		e.Actual = min(e.Actual, 1) // as in answered
	}
	if got, wanted := text(typed(a.err)), text(typed(want.err)); got != wanted {
		return "the error has wrong fields:\n" + diffLines(wanted, got)
	}
	if limit, ok := errors.AsType[*countersign.LimitError](want.err); ok {
		if got, ok := errors.AsType[*countersign.LimitError](a.err); !ok || got.Limit != limit.Limit || got.Actual != limit.Actual {
			return fmt.Sprintf("want a *LimitError with limit %d and actual %d, got %v", limit.Limit, limit.Actual, a.err)
		}
	}
	if v, ok := typed(a.err).(eventlog.ViolationsError); ok && slices.ContainsFunc(v.Violations, func(v eventlog.Violation) bool { return v.Message == "" }) {
		return "a violation has no message"
	}
	return ""
}

func (a answer) String() string {
	if a.err != nil {
		return fmt.Sprintf("%s (%v)", a.outcome(), a.err)
	}
	return a.outcome() + " " + text(a.value)
}

// describe returns a request as text, for failure messages.
func describe(req any) string {
	s := fmt.Sprintf("%T%s", req, text(req))
	const longest = 3000
	if len(s) > longest {
		s = s[:longest] + "…"
	}
	return s
}
