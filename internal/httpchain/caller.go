package httpchain

import (
	"context"
	"net/http"
)

type frameworkKey struct{}

// WithFramework returns a copy of r that carries the context c of a framework, for [Caller].
func WithFramework(r *http.Request, c any) *http.Request {
	return r.WithContext(context.WithValue(r.Context(), frameworkKey{}, c))
}

// Caller turns a function of a framework's context into one of the request. That returns "" if the
// request has no such context.
func Caller[C any](caller func(C) string) func(*http.Request) string {
	return func(r *http.Request) string {
		c, ok := r.Context().Value(frameworkKey{}).(C)
		if !ok || caller == nil {
			return ""
		}
		return caller(c)
	}
}
