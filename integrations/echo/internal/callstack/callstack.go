// Package callstack lets an integration notice a call for which its framework has no hook.
//
// Users combine any version of the integrations with a newer library, so this package only grows.
package callstack

import (
	"reflect"
	"runtime"
	"strings"
)

// depth is how many frames are looked at.
const depth = 48

// Has reports whether function is among the nearest callers in this goroutine. It can be a method value.
func Has(function any) bool {
	value := reflect.ValueOf(function)
	if value.Kind() != reflect.Func || value.IsNil() {
		return false
	}
	// A method value is a wrapper with this suffix. The stack shows the method itself.
	name := strings.TrimSuffix(runtime.FuncForPC(value.Pointer()).Name(), "-fm")
	var callers [depth]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(2, callers[:])])
	for {
		frame, hasMore := frames.Next()
		if frame.Function == name {
			return true
		}
		if !hasMore {
			return false
		}
	}
}
