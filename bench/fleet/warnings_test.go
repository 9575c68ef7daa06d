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
	counts map[string]int // by message and error
}

func (l *warningLog) Enabled(_ context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn
}
func (l *warningLog) WithAttrs([]slog.Attr) slog.Handler { return l }
func (l *warningLog) WithGroup(string) slog.Handler      { return l }

func (l *warningLog) Handle(_ context.Context, record slog.Record) error {
	text := record.Message
	for attr := range record.Attrs {
		if attr.Key == "error" {
			text += ": " + attr.Value.String()
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.counts == nil {
		l.counts = map[string]int{}
	}
	l.counts[text]++
	return nil
}

// report logs each distinct warning, and reports the total.
func (l *warningLog) report(b *testing.B) {
	l.mu.Lock()
	defer l.mu.Unlock()
	total := 0
	for text, count := range l.counts {
		b.Logf("%d times: %s", count, text)
		total += count
	}
	b.ReportMetric(float64(total), "warnings")
}
