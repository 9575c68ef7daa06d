package idempotency

import (
	"errors"
	"net/http"
	"reflect"
	"runtime"
	"strings"
)

// Frameworks have adapters for the middleware of net/http. Those hide the outcome of the handlers from [Middleware], so
// a failure would be stored as an empty 200.

var (
	errInsideFramework = errors.New("inside gin or echo, use the module integrations/gin or integrations/echo in place of Middleware")
	errFiberAdapter    = errors.New("adaptor.HTTPMiddleware of Fiber runs the handlers after Middleware has returned: " +
		"wrap an http.Handler with Middleware, and mount it with adaptor.HTTPHandler")
)

// isOfFramework reports whether w is the writer of gin or echo.
func isOfFramework(w http.ResponseWriter) bool {
	switch w.(type) {
	case interface{ WriteHeaderNow() }, interface {
		Before(func())
		After(func())
	}:
		return true
	}
	return false
}

// isFiberAdapter reports whether next is the function that Fiber's adaptor.HTTPMiddleware passes in place of the
// handlers. The request can't tell: it is the same for a wrapped handler that is mounted in Fiber, which works.
func isFiberAdapter(next http.Handler) bool {
	handle, _ := next.(http.HandlerFunc)
	if handle == nil {
		return false
	}
	function := runtime.FuncForPC(reflect.ValueOf(handle).Pointer())
	if !strings.Contains(function.Name(), ".HTTPMiddleware.") {
		return false
	}
	file, _ := function.FileLine(function.Entry()) // after inlining, the name has the package of the caller
	return strings.Contains(file, "github.com/gofiber/")
}
