package suite

import (
	"context"
	"fmt"
	"path"
	"reflect"
	"runtime"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
)

// shownCalls is how many calls of a stack a failure shows, from the innermost one.
const shownCalls = 5

// describePanic says where a panic began, and what is likely to have caused it. Call it while the goroutine panics.
func describePanic(value any) string {
	what := fmt.Sprint(value)
	if _, isRuntime := value.(runtime.Error); isRuntime && strings.Contains(what, "nil pointer") {
		what = "a value that is needed is nil"
	}
	var b strings.Builder
	fmt.Fprintf(&b, "the case has crashed: %s", what)
	calls := panickingCalls()
	for _, call := range calls[:min(len(calls), shownCalls)] {
		fmt.Fprintf(&b, "\n\tin %s (%s:%d)", path.Base(call.Function), path.Base(call.File), call.Line)
	}
	origin := ""
	if len(calls) > 0 {
		origin = calls[0].Function
	}
	return b.String() + "\n" + CauseLabel + causeOfPanicIn(origin)
}

// panickingCalls returns the calls that have led to the first panic of this goroutine, without those of the runtime.
func panickingCalls() (calls []runtime.Frame) {
	counters := make([]uintptr, 200)
	frames := runtime.CallersFrames(counters[:runtime.Callers(0, counters)])
	for more := true; more; {
		var call runtime.Frame
		call, more = frames.Next()
		switch {
		case call.Function == "runtime.gopanic": // what came so far is deferred calls
			calls = nil
		case !isOfRuntime(call.Function):
			calls = append(calls, call)
		}
	}
	return calls
}

func isOfRuntime(function string) bool {
	return slices.ContainsFunc([]string{"runtime.", "internal/", "sync."}, func(prefix string) bool { return strings.HasPrefix(function, prefix) })
}

// causeOfPanicIn returns the likely cause of a panic that began in a function.
func causeOfPanicIn(function string) string {
	library := reflect.TypeFor[countersign.Scope]().PkgPath()
	switch {
	case strings.HasPrefix(function, library+"/store/engine"):
		return "the driver has returned rows that the engine did not ask for, or values of another type than int64, string and []byte. " +
			"Look for a collation that ignores letter case or trailing spaces, and run RunDriver."
	case strings.HasPrefix(function, library+"/store/internal/group."):
		return "the driver has panicked in the goroutine of a batch, or has returned rows that made the engine panic there. " +
			"Run RunDriver, or turn engine.Options.Remote off to see the calls."
	case strings.HasPrefix(function, library+"/storetest/internal/"):
		return "the backend has returned fewer records than it holds, or no result and no error."
	default:
		return "a bug in the backend or its harness, in one of these calls."
	}
}

// describeHang says where the goroutines wait that have the label.
func describeHang(limit time.Duration, label string) string {
	const shownStacks = 4
	var profile, b strings.Builder
	_ = pprof.Lookup("goroutine").WriteTo(&profile, 1) // writing to a Builder can't fail
	fmt.Fprintf(&b, "the case hangs: nothing has happened for %v", limit.Round(time.Millisecond))
	stacks := slices.DeleteFunc(strings.Split(profile.String(), "\n\n"), func(stack string) bool {
		calls := callsInProfile(stack)
		waitsForCase := len(calls) == 0 || strings.Contains(calls[0], "(try.go:") || strings.Contains(calls[0], "(guard.go:")
		return waitsForCase || !strings.Contains(stack, strconv.Quote(label))
	})
	for _, stack := range stacks[:min(len(stacks), shownStacks)] {
		calls := callsInProfile(stack)
		fmt.Fprintf(&b, "\na goroutine waits\n\tin %s", strings.Join(calls[:min(len(calls), shownCalls)], "\n\tin "))
	}
	return b.String() + "\n" + CauseLabel + "a lock that is taken twice or never released, or a wait that ignores its context. " +
		"If the store is only slow, raise the -timeout of go test."
}

// callsInProfile returns the calls of one stack of a profile. Each has a line with "#", an address, function+offset and file:line.
func callsInProfile(stack string) (calls []string) {
	for line := range strings.Lines(stack) {
		fields := strings.Fields(line)
		if !strings.HasPrefix(line, "#\t") || len(fields) < 4 || isOfRuntime(fields[2]) {
			continue
		}
		function, _, _ := strings.Cut(fields[2], "+")
		calls = append(calls, fmt.Sprintf("%s (%s)", path.Base(function), path.Base(fields[len(fields)-1])))
	}
	return calls
}

type patienceKey struct{}

// WithPatience lets tests shorten the wait for a store that is known to hang.
func WithPatience(ctx context.Context, short time.Duration) context.Context {
	return context.WithValue(ctx, patienceKey{}, short)
}

// Patience returns how long a case waits for something that must happen soon. It only guards
// against a hang, so it is far longer than a busy machine pauses.
func Patience(t T) time.Duration {
	if short, ok := t.Context().Value(patienceKey{}).(time.Duration); ok {
		return short
	}
	return time.Minute
}
