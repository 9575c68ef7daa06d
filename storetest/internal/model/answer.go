package model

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
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/trigger"
)

// Is reports whether the error has this type.
func Is[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}

// A request is a value of the type that its method takes. So the type says which method to call.
// These two have no type in the library:
type (
	// ReadDefinitions is the request of [eventlog.Store.ReadDefinitions].
	ReadDefinitions struct{ EventStore string }

	// A Transaction sends requests in one transaction. Its body goes on after a refusal.
	Transaction struct {
		Requests []any
		RollBack bool // the body returns ErrBody in the end
		Careless bool // the body also goes on after errors of the database
	}
)

// Check reports whether the event store's name is valid.
func (r ReadDefinitions) Check() error {
	return countersign.CheckIdentity("event store", r.EventStore)
}

// ErrBody is the error with which the body of a transaction rolls it back.
var ErrBody = errors.New("storetest: the body rolls back")

// A recordResult is the result of one of several records. The error is a value, so that it is compared.
type recordResult struct {
	ID              string
	AlreadyRecorded bool
	Outcome         string
	Refusal         any
}

// RecordedAnswer returns the answer to a request with one record as if it had only that.
func RecordedAnswer(all []occurrence.Recorded, err error) Answer {
	if err != nil || len(all) == 0 {
		return Answered(all, err)
	}
	if len(all) == 1 {
		one := all[0]
		one.Err = nil
		return Answered(one, all[0].Err)
	}
	results := make([]recordResult, len(all))
	a := Answer{Value: results}
	for i, r := range all {
		results[i] = recordResult{ID: r.ID, AlreadyRecorded: r.AlreadyRecorded}
		if r.Err != nil {
			results[i].Outcome, results[i].Refusal = outcomeOf(r.Err), Typed(r.Err)
		} else {
			a.Settlement, a.Settles = r.Settlement, true
		}
	}
	return a
}

// InRecordingOrder sorts occurrences as they were recorded. No model can know their numbers.
func InRecordingOrder(all []occurrence.Occurrence) {
	slices.SortFunc(all, func(a, b occurrence.Occurrence) int { return cmp.Compare(a.Number, b.Number) })
	for i := range all {
		all[i].Number = 0
	}
}

// CanonicalConstraint returns the same text for constraints with the same meaning.
func CanonicalConstraint(body []byte) []byte {
	var c eventlog.Constraint
	if len(body) == 0 || json.Unmarshal(body, &c) != nil {
		return body
	}
	slices.SortFunc(c.Covers, func(a, b eventlog.Covered) int { return strings.Compare(a.Type, b.Type) })
	slices.Sort(c.RemovedBy)
	body, _ = json.Marshal(c)
	return body
}

// Answer is what a method returned.
type Answer struct {
	Value      any // without its settlement; nil if there is none
	Settles    bool
	Settlement *countersign.Settlement
	Err        error
	Inner      []Answer // of a transaction
}

// Answered returns the results of a method as an answer, without what no model can know.
func Answered[V any](v V, err error) Answer {
	a := Answer{Err: err}
	r := reflect.ValueOf(&v).Elem()
	if r.Kind() == reflect.Struct {
		if s := r.FieldByName("Settlement"); s.IsValid() {
			a.Settlement, a.Settles = s.Interface().(*countersign.Settlement)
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
		a.Value = v
	}
	return a
}

// IsTransient reports whether the request can have failed because of the database, and not because
// of what it holds.
func (a Answer) IsTransient() bool {
	return errors.Is(a.Err, countersign.ErrUnknownOutcome) || errors.Is(a.Err, countersign.ErrRetryable) && a.Outcome() != ObserverHeld
}

// The outcomes that the cases of this package expect. For a refusal, the outcome is the name of the
// error's type, in the form in which the fixtures have it.
const (
	Accepted  = "accepted"
	Duplicate = "duplicate" // nothing was written, because it was there before

	Malformed        = "malformed"
	ModeMismatch     = "state_mode_mismatch"
	Overflow         = "position_overflow"
	PositionConflict = "position_conflict"
	EffectConflict   = "effect_identity_conflict"
	Violations       = "violations"
	ObserverHeld     = "observer_held"
	staleObserver    = "stale_observer"
)

// Outcome returns what became of the request.
func (a Answer) Outcome() string {
	if a.Err != nil {
		return outcomeOf(a.Err)
	}
	switch v := a.Value.(type) {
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
	return Accepted
}

func acceptedUnless(known bool) string {
	if known {
		return Duplicate
	}
	return Accepted
}

var nextWord = regexp.MustCompile(`([a-z])([A-Z])`)

// outcomeOf returns the outcome that an error stands for.
func outcomeOf(err error) string {
	switch e := Typed(err).(type) {
	case nil:
		switch {
		case errors.Is(err, countersign.ErrMalformed):
			return Malformed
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

// Typed returns the first error in err's tree that the packages of the contract define, as a value.
func Typed(err error) any { return TypedIn(err, modelledPackages) }

var modelledPackages = []string{
	reflect.TypeFor[durable.Head]().PkgPath(), reflect.TypeFor[eventlog.Event]().PkgPath(), reflect.TypeFor[receipt.Key]().PkgPath(),
	reflect.TypeFor[trigger.Trigger]().PkgPath(), reflect.TypeFor[occurrence.Lease]().PkgPath(),
}

// TypedIn returns the first error in err's tree that one of the packages exports, as a value.
func TypedIn(err error, packages []string) any {
	if v := reflect.ValueOf(err); v.Kind() == reflect.Pointer && slices.Contains(packages, v.Type().Elem().PkgPath()) && token.IsExported(v.Type().Elem().Name()) {
		return v.Elem().Interface()
	}
	switch e := any(err).(type) { // not errors.As: this function walks the tree itself
	case interface{ Unwrap() error }:
		return TypedIn(e.Unwrap(), packages)
	case interface{ Unwrap() []error }:
		for _, err := range e.Unwrap() {
			if found := TypedIn(err, packages); found != nil {
				return found
			}
		}
	}
	return nil
}

// CheckKind returns an error unless err is nil or matches exactly one of the four kinds.
func CheckKind(err error) error {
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

// Differs returns how the answer differs from the expected one, or "".
func (a Answer) Differs(want Answer) string {
	if a.Outcome() != want.Outcome() {
		return fmt.Sprintf("want %s, got %s", want, a)
	}
	if len(a.Inner) != len(want.Inner) {
		return fmt.Sprintf("%d of %d requests of the transaction were carried out: %v", len(a.Inner), len(want.Inner), a.Err)
	}
	for i, one := range a.Inner {
		one.Settlement = nil // askTogether has checked it
		if diff := one.Differs(want.Inner[i]); diff != "" {
			return fmt.Sprintf("request %d of the transaction: %s", i, diff)
		}
	}
	if errors.Is(want.Err, ErrBody) {
		if a.Err != want.Err { //nolint:errorlint // it must come back as it is
			return fmt.Sprintf("Atomically must return the error of its body unchanged, got %v", a.Err)
		}
		return ""
	}
	if a.Err != nil {
		return a.errorDiffers(want)
	}
	if !deep.SameText(a.Value, want.Value) {
		return "wrong result:\n" + deep.Diff(want.Value, a.Value)
	}
	if !a.Settlement.Settled() {
		return fmt.Sprintf("the result is not settled: %s", a)
	}
	return ""
}

func (a Answer) errorDiffers(want Answer) string {
	if err := CheckKind(a.Err); err != nil {
		return err.Error()
	}
	if a.Value != nil {
		return fmt.Sprintf("a call that returns an error must return a zero result, got %s", deep.Text(a.Value))
	}
	if e, ok := errors.AsType[*eventlog.IncarnationError](a.Err); ok {
		e.Actual = min(e.Actual, 1) // as in answered
	}
	if got, wanted := Typed(a.Err), Typed(want.Err); !deep.SameText(got, wanted) {
		return "the error has wrong fields:\n" + deep.Diff(wanted, got)
	}
	if limit, ok := errors.AsType[*countersign.LimitError](want.Err); ok {
		if got, ok := errors.AsType[*countersign.LimitError](a.Err); !ok || got.Limit != limit.Limit || got.Actual != limit.Actual {
			return fmt.Sprintf("want a *LimitError with limit %d and actual %d, got %v", limit.Limit, limit.Actual, a.Err)
		}
	}
	if v, ok := Typed(a.Err).(eventlog.ViolationsError); ok && slices.ContainsFunc(v.Violations, func(v eventlog.Violation) bool { return v.Message == "" }) {
		return "a violation has no message"
	}
	return ""
}

func (a Answer) String() string {
	if a.Err != nil {
		return fmt.Sprintf("%s (%v)", a.Outcome(), a.Err)
	}
	return a.Outcome() + " " + deep.Clip(deep.Text(a.Value), longestValue)
}

// longestValue is how many bytes of a request or an answer a failure shows.
const longestValue = 1000

// Describe returns a request as text, for failure messages.
func Describe(req any) string {
	return deep.Clip(fmt.Sprintf("%T%s", req, deep.Text(req)), longestValue)
}

// QueueOps are the names of the requests of the work queue in errors.
var QueueOps = map[reflect.Type]string{
	reflect.TypeFor[occurrence.RecordOccurrences]():  occurrence.OpRecord,
	reflect.TypeFor[occurrence.ClaimOccurrences]():   occurrence.OpClaim,
	reflect.TypeFor[occurrence.RenewLease]():         occurrence.OpRenew,
	reflect.TypeFor[occurrence.CompleteOccurrence](): occurrence.OpComplete,
	reflect.TypeFor[occurrence.FailOccurrence]():     occurrence.OpFail,
	reflect.TypeFor[occurrence.ReleaseOccurrence]():  occurrence.OpRelease,
	reflect.TypeFor[occurrence.RetryQuarantined]():   occurrence.OpRetryQuarantined,
	reflect.TypeFor[occurrence.CancelOccurrence]():   occurrence.OpCancel,
	reflect.TypeFor[occurrence.ConfigureTrigger]():   occurrence.OpConfigure,
	reflect.TypeFor[occurrence.ExpireWorker]():       occurrence.OpExpireWorker,
	reflect.TypeFor[occurrence.PruneOccurrences]():   occurrence.OpPrune,
}

// UnknownDiffers returns what is wrong with the error that says that a request's outcome is
// unknown, or "". Its fields say how to find out.
func (m *Model) UnknownDiffers(req any, err error) string {
	var want any
	switch r := req.(type) {
	case durable.CreateOwner:
		want = durable.UnknownOutcomeError{Op: durable.OpCreateOwner, Owner: r.Owner}
	case durable.Commit:
		want = durable.UnknownOutcomeError{Op: durable.OpCommit, Owner: r.Owner}
	case durable.AdvanceFence:
		want = durable.UnknownOutcomeError{Op: durable.OpAdvanceFence, Owner: r.Owner}
	case durable.RecordReceipt:
		want = durable.UnknownOutcomeError{Op: durable.OpRecordReceipt, Owner: r.Owner}
	case receipt.AppendWithReceipt:
		want = receipt.UnknownOutcomeError{Key: r.Key()}
	case receipt.RecordEffect:
		want = receipt.UnknownOutcomeError{Key: r.Key}
	case trigger.RegisterTriggers:
		want = trigger.UnknownOutcomeError{}
	case Transaction:
		want = durable.UnknownOutcomeError{Op: durable.OpTransaction}
	case eventlog.RegisterEventTypes:
		want = unknownOfEventLog(eventlog.OpRegisterEventTypes, err)
	case eventlog.RegisterConstraints:
		want = unknownOfEventLog(eventlog.OpRegisterConstraints, err)
	case countersign.Namespace:
		want = unknownOfEventLog(eventlog.OpDropNamespace, err)
	case eventlog.AppendEvents:
		got, _ := Typed(err).(eventlog.UnknownOutcomeError)
		next := uint64(len(m.Events[r.Sequence.Named()]))
		want = eventlog.UnknownOutcomeError{Op: eventlog.OpAppend, Sequence: r.Sequence.Named(), From: min(got.From, next)}
	}
	if op := QueueOps[reflect.TypeOf(req)]; op != "" {
		want = occurrence.UnknownOutcomeError{Op: op}
	}
	if got, wanted := fmt.Sprintf("%T%s", Typed(err), deep.Text(Typed(err))), fmt.Sprintf("%T%s", want, deep.Text(want)); got != wanted {
		return fmt.Sprintf("want the error %s, got %s (%v). Its fields tell the caller how to find out the outcome, "+
			"and the package of the error has a constant for each Op", wanted, got, err)
	}
	return ""
}

// unknownOfEventLog returns the wanted error of a request other than an append. Its Sequence means nothing, so a store
// may set any.
func unknownOfEventLog(op string, err error) eventlog.UnknownOutcomeError {
	got, _ := Typed(err).(eventlog.UnknownOutcomeError)
	return eventlog.UnknownOutcomeError{Op: op, Sequence: got.Sequence}
}
