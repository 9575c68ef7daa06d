package fleet

import (
	"context"
	"log/slog"
	"sync"
	"testing"
)

// A warningLog is a [slog.Handler] that counts warnings and errors.
type warningLog struct {
	mu     sync.Mutex
	errors map[string][]string // by message, one for each line of the log
}

func (l *warningLog) Enabled(_ context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn
}
func (l *warningLog) WithAttrs([]slog.Attr) slog.Handler { return l }
func (l *warningLog) WithGroup(string) slog.Handler      { return l }

func (l *warningLog) Handle(_ context.Context, record slog.Record) error {
	text := ""
	for attr := range record.Attrs {
		if attr.Key == "error" {
			text = attr.Value.String()
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.errors == nil {
		l.errors = map[string][]string{}
	}
	l.errors[record.Message] = append(l.errors[record.Message], text)
	return nil
}

// report logs each message with its first error, and reports the total.
func (l *warningLog) report(b *testing.B) {
	l.mu.Lock()
	defer l.mu.Unlock()
	total := 0
	for message, texts := range l.errors {
		b.Logf("%d times: %s: %s", len(texts), message, texts[0])
		total += len(texts)
	}
	b.ReportMetric(float64(total), "warnings")
}
