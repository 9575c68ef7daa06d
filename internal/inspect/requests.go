package inspect

import (
	"regexp"
	"strconv"
	"strings"
)

var routeForm = regexp.MustCompile(`^[A-Z]+( |$)`)

// IsRoute reports whether a handler has a name as package idempotency gives it: a method, and the pattern if there is one.
func IsRoute(handler string) bool { return routeForm.MatchString(handler) }

// CutCaller returns the id of a request of package idempotency without its caller: the key, and the path if the route has no pattern.
// It returns any other id unchanged.
func CutCaller(id string) (rest string, isRequest bool) {
	caller, err := strconv.QuotedPrefix(id)
	if err != nil || caller[0] != '"' || !strings.HasPrefix(id[len(caller):], " ") {
		return id, false
	}
	return id[len(caller)+1:], true
}

// HasRequestKey reports whether an id is that of a request with this Idempotency-Key, from any caller.
func HasRequestKey(id, key string) bool {
	rest, isRequest := CutCaller(id)
	return isRequest && (rest == key || strings.HasPrefix(rest, key+" /"))
}
