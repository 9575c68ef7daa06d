package httpchain

import (
	"context"
	"net/http"
	"reflect"
)

// ginKey is gin.ContextKey, under which a *gin.Context returns itself.
const ginKey = "_gin-gonic/gin/contextkey"

// Value is ctx.Value, but also asks the request of a *gin.Context that ctx is derived from. By default,
// gin passes no key on to its request.
func Value(ctx context.Context, key any) any {
	if value := ctx.Value(key); value != nil {
		return value
	}
	c := reflect.Indirect(reflect.ValueOf(ctx.Value(ginKey)))
	if c.Kind() != reflect.Struct {
		return nil
	}
	field := c.FieldByName("Request")
	if !field.IsValid() {
		return nil
	}
	r, _ := reflect.TypeAssert[*http.Request](field)
	if r == nil {
		return nil
	}
	return r.Context().Value(key)
}

// A TxHandle is a value in a request's context that leads to its transaction. Whoever asks the context
// for it counts as using the transaction.
type TxHandle interface{ LeadsToTx() }

// A WatchedTxHandle is a [TxHandle] that sees its statements, and so can tell that they have only read.
type WatchedTxHandle interface {
	TxHandle
	MayHaveWritten() bool
}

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
