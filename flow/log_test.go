package flow_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFailedFlowIsLoggedOnceItIsUndone(t *testing.T) {
	w := newWorld(t)
	worker, log := w.newLoggingWorker()
	checkout.Handle(worker, func(f *flow.Run, _ string) (string, error) {
		if err := w.charge(f, "charge"); err != nil {
			return "", err
		}
		if _, err := part.StartChild(f, "part", ""); err != nil { // the undoing takes a second run
			return "", err
		}
		if err := flow.Sleep(f, "wait", time.Minute); err != nil {
			return "", err
		}
		return "", errDeclined
	})
	part.Handle(worker, func(f *flow.Run, _ string) (string, error) { return "", flow.Sleep(f, "wait", day) })
	w.start()
	w.work(worker, time.Minute)

	w.requireFailure(errDeclined)
	require.Equal(t, 1, strings.Count(log.String(), "\n"), "the cancelled child has not failed: %s", log)
	assert.Regexp(t, `level=WARN msg="worker: a flow has failed" .*idempotency_id=order .*error=declined`, log.String())
}

func TestLogCountsTheAttemptsOfTheStepThatFails(t *testing.T) {
	failure := errors.New("bad frame")
	for name, encode := range map[string]func(w *world, f *flow.Run) (string, error){
		"step": func(_ *world, f *flow.Run) (string, error) { return flow.Step(f, "encode", failWith(failure)) },
		"call": func(_ *world, f *flow.Run) (string, error) {
			return flow.Call(f, "encode", failWith(flow.NotDone("busy")), nil)
		},
		"tx": func(w *world, f *flow.Run) (string, error) {
			return flow.Tx(f, w.db, "encode", func(context.Context, *memory.Tx) (string, error) { return "", failure })
		},
		"undo": func(w *world, f *flow.Run) (string, error) {
			undo := flow.UndoStep(func(context.Context, string, string) error { return failure })
			if _, err := flow.Step(f, "encode", w.book("film"), undo); err != nil {
				return "", err
			}
			return "", errDeclined
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			worker, log := w.newLoggingWorker()
			isFetched := false
			defineCheckout[string](flow.Options{Attempts: 3}).Handle(worker, func(f *flow.Run, _ string) (string, error) {
				_, err := flow.Step(f, "fetch", func(context.Context, string) (string, error) {
					if !isFetched {
						isFetched = true
						return "", failure
					}
					return "film", nil
				})
				if err != nil {
					return "", err
				}
				return encode(w, f)
			})
			w.start()
			w.work(worker, times(4, time.Hour)...)

			w.requireHeld("its 3 attempts")
			want := []string{"step=fetch attempt=1", "step=encode attempt=1", "step=encode attempt=2", "step=encode attempt=3"}
			assert.Equal(t, want, regexp.MustCompile(`step=\w+ attempt=\d+`).FindAllString(log.String(), -1))
			assert.Equal(t, len(want), strings.Count(log.String(), " attempt="), "each line has one number: %s", log)
		})
	}
}

type requestKey struct{}

// withRequest adds the request of a line's context to that line.
type withRequest struct{ slog.Handler }

func (h withRequest) Handle(ctx context.Context, r slog.Record) error {
	r.Add("request", ctx.Value(requestKey{}))
	return h.Handler.Handle(ctx, r)
}

func (h withRequest) WithAttrs(attrs []slog.Attr) slog.Handler {
	return withRequest{h.Handler.WithAttrs(attrs)}
}

func TestLinesAboutAFailureHaveTheContextOfTheJob(t *testing.T) {
	addRequest := func(next occurrence.Handler) occurrence.Handler {
		return func(ctx context.Context, job occurrence.Claimed) error {
			return next(context.WithValue(ctx, requestKey{}, "req-7"), job)
		}
	}
	failure := errors.New("bad frame")
	for message, h := range map[string]handler{
		"an attempt has failed": func(f *flow.Run, _ string) (string, error) { return flow.Step(f, "a", failWith(failure)) },
		"in doubt":              func(f *flow.Run, _ string) (string, error) { return flow.Call(f, "a", failWith(failure), nil) },
		"a flow is held":        func(*flow.Run, string) (string, error) { return "", failure },
		"a flow has failed":     func(*flow.Run, string) (string, error) { return "", errDeclined },
	} {
		w := newWorld(t)
		var log bytes.Buffer
		worker := occurrence.NewWorker(w.db, countersign.DefaultScope(), occurrence.WorkerOptions{
			Logger:     slog.New(withRequest{slog.NewTextHandler(&log, nil)}),
			Middleware: []func(occurrence.Handler) occurrence.Handler{addRequest},
		})
		checkout.Handle(worker, h)
		w.start()
		w.work(worker)
		assert.Regexp(t, message+`" .* request=req-7\n`, log.String())
	}
}
