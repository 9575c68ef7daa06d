// Package logging stands between the runners and the user's logger. [Redacted] keeps the tokens in URLs out of all
// lines, and a [Context] gives the lines about a failure the context that the user's function had.
package logging

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"

	"github.com/countersign/countersign/internal/errtext"
	"github.com/countersign/countersign/internal/meta"
)

// Redacted returns a logger that writes to log, or to [slog.Default] if log is nil. It applies
// [errtext.WithoutURLSecrets] to the values of the keys "error" and "reason". An error without such a URL stays an
// error, because handlers that report to an error tracker look at its type.
func Redacted(log *slog.Logger) *slog.Logger {
	log = cmp.Or(log, slog.Default())
	if _, isRedacted := log.Handler().(redacting); isRedacted {
		return log
	}
	return slog.New(redacting{log.Handler()})
}

// redacting is the handler of [Redacted].
type redacting struct{ slog.Handler }

func (h redacting) Handle(ctx context.Context, r slog.Record) error {
	safe := slog.NewRecord(r.Time, r.Level, r.Message, r.PC)
	r.Attrs(func(a slog.Attr) bool {
		safe.AddAttrs(redact(a))
		return true
	})
	return h.Handler.Handle(ctx, safe)
}

func (h redacting) WithAttrs(attrs []slog.Attr) slog.Handler {
	for i, a := range attrs { // a handler owns the slice
		attrs[i] = redact(a)
	}
	return redacting{h.Handler.WithAttrs(attrs)}
}

func (h redacting) WithGroup(name string) slog.Handler { return redacting{h.Handler.WithGroup(name)} }

func redact(a slog.Attr) slog.Attr {
	if a.Key != "error" && a.Key != "reason" {
		return a
	}
	switch value := a.Value.Any().(type) {
	case string:
		return slog.String(a.Key, errtext.WithoutRequestURLs(value))
	case error:
		if text := errtext.WithoutURLSecrets(value); text != fmt.Sprint(value) {
			return slog.String(a.Key, text)
		}
	}
	return a
}

// A Context remembers the context that a user's function was called with. A runner logs a failure after that function
// has returned, and the user's [slog.Handler] still needs the context for the trace or the request id.
//
// The zero value is ready for use. It is safe for concurrent use.
type Context struct {
	mu  sync.Mutex
	ctx context.Context // nil if no function has been called
}

// Set replaces the context.
func (c *Context) Set(ctx context.Context) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ctx = ctx
}

// Clear forgets the context.
func (c *Context) Clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ctx = nil
}

// Bind returns a logger that passes the latest context to the handler of log, and adds its metadata to each line. While
// there is none, each line keeps its own.
func (c *Context) Bind(log *slog.Logger) *slog.Logger { return slog.New(bound{log.Handler(), c}) }

// or returns the latest context, or else fallback. The result drops the cancellation that came when the user's function
// returned, because a handler that sends its lines over the network would lose them.
func (c *Context) or(fallback context.Context) context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx == nil {
		return fallback
	}
	return context.WithoutCancel(c.ctx)
}

// bound is the handler of [Context.Bind].
type bound struct {
	next    slog.Handler
	context *Context
}

func (h bound) Enabled(ctx context.Context, level slog.Level) bool {
	return h.next.Enabled(h.context.or(ctx), level)
}

func (h bound) Handle(ctx context.Context, r slog.Record) error {
	ctx = h.context.or(ctx)
	if values := meta.Of(ctx); !values.IsZero() {
		r = r.Clone()
		r.AddAttrs(meta.Attr(values))
	}
	return h.next.Handle(ctx, r)
}

func (h bound) WithAttrs(attrs []slog.Attr) slog.Handler {
	return bound{h.next.WithAttrs(attrs), h.context}
}

func (h bound) WithGroup(name string) slog.Handler { return bound{h.next.WithGroup(name), h.context} }
