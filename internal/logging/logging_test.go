package logging_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"slices"
	"sync"
	"testing"

	"github.com/countersign/countersign/internal/logging"
	"github.com/stretchr/testify/assert"
)

var errWebhook error = &url.Error{Op: "Post", URL: "https://chat.example/hooks/secret", Err: errors.New("EOF")}

const safeText = `Post "https://chat.example": EOF`

// A line is what a [slog.Handler] has got.
type line struct {
	ctx     context.Context
	message string
	values  map[string]any
}

// A journal keeps the lines of its logger.
type journal struct {
	mu    sync.Mutex
	lines []line
}

func (j *journal) logger() *slog.Logger { return slog.New(journalHandler{journal: j}) }

type journalHandler struct {
	*journal
	attrs []slog.Attr
}

func (journalHandler) Enabled(context.Context, slog.Level) bool { return true }
func (h journalHandler) WithGroup(string) slog.Handler          { return h }

func (h journalHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return journalHandler{h.journal, slices.Concat(h.attrs, attrs)}
}

func (h journalHandler) Handle(ctx context.Context, r slog.Record) error {
	got := line{ctx: ctx, message: r.Message, values: map[string]any{}}
	r = r.Clone()
	r.AddAttrs(h.attrs...)
	for a := range r.Attrs {
		got.values[a.Key] = a.Value.Any()
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lines = append(h.lines, got)
	return nil
}

func TestOnlyTheURLsOfFailedRequestsAreRedacted(t *testing.T) {
	plain := errors.New("see https://docs.example/limits")
	for name, c := range map[string]struct {
		key         string
		value, want any
	}{
		"an error":      {"error", fmt.Errorf("notifying: %w", errWebhook), "notifying: " + safeText},
		"a text":        {"error", errWebhook.Error(), safeText},
		"a reason":      {"reason", errWebhook, safeText},
		"another error": {"error", plain, plain},
		"a nil pointer": {"error", (*url.Error)(nil), (*url.Error)(nil)},
		"another key":   {"idempotency_id", errWebhook.Error(), errWebhook.Error()},
	} {
		var j journal
		log := logging.Redacted(j.logger()).WithGroup("group")
		log.Warn("in the line", c.key, c.value)
		log.With(c.key, c.value).Warn("in the logger")
		assert.Len(t, j.lines, 2)
		for _, got := range j.lines {
			assert.Equal(t, c.want, got.values[c.key], "%s %s", name, got.message)
		}
	}
}

type requestKey struct{}

func TestBoundLoggerPassesTheLatestContextWithoutItsCancellation(t *testing.T) {
	var j journal
	var handler logging.Context
	log := handler.Bind(j.logger()).With("key", 1)
	own := context.WithValue(t.Context(), requestKey{}, "own")
	ended, cancel := context.WithCancel(context.WithValue(t.Context(), requestKey{}, "handler's"))
	cancel()

	log.WarnContext(own, "before")
	handler.Set(ended)
	log.WarnContext(own, "during")
	handler.Clear()
	log.WarnContext(own, "after")

	for i, want := range []string{"own", "handler's", "own"} {
		assert.Equal(t, want, j.lines[i].ctx.Value(requestKey{}))
		assert.NoError(t, j.lines[i].ctx.Err())
	}
}
