package console_test

import (
	"context"
	"errors"
	"log/slog"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	silent     = slog.New(slog.DiscardHandler)
	foldedPart = regexp.MustCompile(`(?s)</summary>.*?</details>`)
)

// unfoldedText returns what an operator sees without a click.
func unfoldedText(p page) string { return textOf(foldedPart.ReplaceAllString(p.main(), " ")) }

// The counted words have mixed case, because the page also has random ids in capitals.
func TestOverviewShowsALongErrorOnceAndFolded(t *testing.T) {
	for name, text := range map[string]string{
		"words":    "Alpha " + strings.Repeat("row ", 100) + "Middle " + strings.Repeat("row ", 100) + "Omega",
		"lines":    "Alpha\n" + strings.Repeat("a\n", 5) + "Middle\n" + strings.Repeat("a\n", 5) + "Omega",
		"one word": "Alpha" + strings.Repeat("€", 150) + "Middle" + strings.Repeat("€", 150) + "Omega",
	} {
		t.Run(name, func(t *testing.T) {
			db := countersigntest.Memory(t).Open()
			worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: silent})
			job := occurrence.Define[bool]("sync", occurrence.JobOptions{})
			job.Handle(worker, func(_ context.Context, isFinal bool, _ occurrence.Claimed) error {
				if isFinal {
					return occurrence.Never(errors.New(text))
				}
				return errors.New(text)
			})
			for _, isFinal := range []bool{true, false, false} {
				_, err := job.Record(t.Context(), db, isFinal, nil)
				require.NoError(t, err)
			}
			_, err := worker.RunDue(t.Context())
			require.NoError(t, err)

			overview := newClient(t, db, "ann").get("")
			for _, part := range []string{"Alpha", "Middle", "Omega"} {
				assert.Equal(t, 1, strings.Count(overview.text(), part), part)
				assert.Equal(t, part != "Middle", strings.Contains(unfoldedText(overview), part), part)
			}
			assert.NotContains(t, overview.html, `\x`, "no character is split")
		})
	}
}

// Both have the same value, and it comes from inside the standard library.
func padPrice(width int) { _ = strings.Repeat(" ", width) }
func padName(width int)  { _ = strings.Repeat(" ", width) }

func pad(what string) {
	if what == "price" {
		padPrice(-1)
	}
	padName(-1)
}

// A source delivers its messages once.
type source chan ack.Message

type sourceDelivery struct{ message ack.Message }

func (s source) Confirms() bool { return true }
func (s source) Receive(ctx context.Context) (ack.Delivery, error) {
	select {
	case m := <-s:
		return sourceDelivery{m}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
func (d sourceDelivery) Message() ack.Message                            { return d.message }
func (sourceDelivery) Ack(context.Context) (bool, error)                 { return true, nil }
func (sourceDelivery) Extend(context.Context) error                      { return nil }
func (sourceDelivery) Reject(context.Context, string) error              { return nil }
func (sourceDelivery) Nack(context.Context, string, time.Duration) error { return nil }

var padded = []string{"price", "name"}

// panickingRunners return a runner that meets both panics.
var panickingRunners = map[string]func(*testing.T, *memory.Store) func(context.Context) error{
	"job": func(t *testing.T, db *memory.Store) func(context.Context) error {
		worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: silent})
		job := occurrence.Define[string]("label", occurrence.JobOptions{Attempts: 1})
		job.Handle(worker, func(_ context.Context, what string, _ occurrence.Claimed) error { pad(what); return nil })
		for _, what := range padded {
			_, err := job.Record(t.Context(), db, what, nil)
			require.NoError(t, err)
		}
		return worker.Run
	},
	"flow": func(t *testing.T, db *memory.Store) func(context.Context) error {
		worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: silent})
		label := flow.Define[string, string]("label", flow.Options{})
		label.Handle(worker, func(_ *flow.Run, what string) (string, error) { pad(what); return "", nil })
		for _, what := range padded {
			_, err := label.Start(t.Context(), db, what, nil)
			require.NoError(t, err)
		}
		return worker.Run
	},
	"consumer": func(_ *testing.T, db *memory.Store) func(context.Context) error {
		messages := make(source, len(padded))
		for i, what := range padded {
			messages <- ack.Message{ID: string(rune('1' + i)), Key: string(rune('1' + i)), Payload: []byte(what), ReceiveCount: 1, PublishedAt: time.Now()}
		}
		handle := func(_ context.Context, _ *memory.Tx, m ack.Message) (bool, error) {
			pad(string(m.Payload))
			return true, nil
		}
		return func(ctx context.Context) error {
			return ack.Once(ctx, messages, db, "label", handle, ack.Options{Logger: silent})
		}
	},
	"relay": func(t *testing.T, db *memory.Store) func(context.Context) error {
		for _, what := range padded {
			require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "label", Key: what}))
		}
		publisher := relay.PublisherFunc(func(_ context.Context, p relay.Publication) error { pad(p.Key()); return nil })
		return relay.New(db, publisher, relay.Options{Logger: silent}).Run
	},
	"observer": func(t *testing.T, db *memory.Store) func(context.Context) error {
		log := eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "eu"})
		_, err := db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "paid", Schema: []byte("true")}}})
		require.NoError(t, err)
		for _, what := range padded {
			_, err := db.AppendEvents(t.Context(), eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{{Type: "paid", Source: what, Content: []byte("1")}}})
			require.NoError(t, err)
		}
		handle := func(_ context.Context, d eventlog.Delivery) error { pad(d.Source); return nil }
		observer, err := eventlog.NewObserver(db, handle, eventlog.ObserverOptions{Name: "label", Sequence: log, Logger: silent})
		require.NoError(t, err)
		return observer.Run
	},
	"projection": func(t *testing.T, db *memory.Store) func(context.Context) error {
		state := durable.Append(durable.Payload{SchemaVersion: 1, CodecVersion: 1})
		for _, what := range padded {
			_, err := db.CommitOwner(t.Context(), durable.Commit{Owner: what, Create: true, Inbox: durable.Inbox{ID: "m"}, State: state})
			require.NoError(t, err)
		}
		facts := func(owner string, _ durable.Record) (*proof.Fact, error) { pad(owner); return &proof.Fact{}, nil }
		return projection.New(db, "label", facts, projection.Options{Logger: silent}).Run
	},
}

func TestCardOfAPanicNamesTheUsersFunction(t *testing.T) {
	for name, prepare := range panickingRunners {
		t.Run(name, func(t *testing.T) {
			db := countersigntest.Memory(t).Open()
			run := prepare(t, db)
			ctx, stop := context.WithCancel(t.Context())
			ended := make(chan error)
			go func() { ended <- run(ctx) }()
			require.Eventually(t, func() bool {
				status, err := ops.Status(ctx, db)
				return err == nil && len(status) == 1 && status[0].Failing+status[0].Stuck == len(padded)
			}, time.Minute, 5*time.Millisecond)
			stop()
			<-ended

			overview := newClient(t, db, "ann").get("")
			text := unfoldedText(overview)
			assert.Contains(t, text, "strings.Repeat, called by console_test.padPrice")
			assert.Contains(t, text, "strings.Repeat, called by console_test.padName")
			assert.NotContains(t, text, "goroutine", "the stack is folded")
			assert.NotRegexp(t, "Attempts go on|keeps trying", text, "the runner has stopped")
			assert.NotContains(t, text, "label owners", "a projection has no tenant")
			assert.NotContains(t, overview.as("blind").get("").html, "padPrice")
		})
	}
}
