package logging

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"

	"github.com/countersign/countersign/internal/errtext"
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
