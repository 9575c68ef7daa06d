package differential

import (
	"context"
	"errors"
	"fmt"
	"html"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ops"
	web "github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A letterSource delivers a message for each key that the test sends.
type letterSource chan string

func (letterSource) Confirms() bool { return true }

func (s letterSource) Receive(ctx context.Context) (ack.Delivery, error) {
	select {
	case key := <-s:
		return letterDelivery(key), nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (letterSource) DecodeLetter(e ack.Envelope) (ack.Message, error) {
	return ack.Message{Payload: e.Body}, nil
}

type letterDelivery string

func (d letterDelivery) Message() ack.Message {
	return ack.Message{ID: string(d), Key: string(d), Payload: []byte("{}"), PublishedAt: time.Now()}
}
func (letterDelivery) Ack(context.Context) (bool, error)                 { return true, nil }
func (letterDelivery) Nack(context.Context, string, time.Duration) error { return nil }
func (letterDelivery) Extend(context.Context) error                      { return nil }
func (letterDelivery) Reject(context.Context, string) error              { return nil }

// A letterConsumer gives each message up at its first failure. It runs until ctx ends.
type letterConsumer func(ctx context.Context, db *store.Database, source ack.Source, handle func() error) error

func consumeLettersOnce(ctx context.Context, db *store.Database, source ack.Source, handle func() error) error {
	options := ack.Options{AttemptLimit: 1, StoreErrorText: true, Logger: slog.New(slog.DiscardHandler)}
	return ack.Once(ctx, source, db, "returns", func(context.Context, store.Tx, ack.Message) (int, error) {
		return 0, handle()
	}, options)
}

func consumeLettersInAGate(ctx context.Context, db *store.Database, source ack.Source, handle func() error) error {
	gate, err := ack.NewGate(db, ack.Contract{
		Version: 1, OperationScope: "returns", RequiredEffect: "one refund", Effect: ack.ExternalWithKey,
		EvidenceSource: "the bank", Confirms: true, Retry: ack.RetryPolicy{AttemptLimit: 1, RepeatLost: true},
		Retention: ack.Retention{Redelivery: time.Hour, Evidence: 2 * time.Hour, ProviderWindow: time.Hour},
	}, ack.Options{StoreErrorText: true, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	return gate.Run(ctx, source, func(context.Context, *ack.Attempt) (ack.Evidence, error) {
		if err := handle(); err != nil {
			return ack.Evidence{}, ack.NotDone(err)
		}
		return ack.Evidence{ID: "refund"}, nil
	})
}

// A letterDesk uses the console as the operator "ann", who may see payloads, or as "blind", who may not.
type letterDesk struct {
	*testing.T
	console http.Handler
}

var (
	replayForm  = regexp.MustCompile(`(?s)<form [^>]*method="post" action="([^"]*)">(.*?)</form>`)
	replayField = regexp.MustCompile(`<input type="hidden" name="([^"]*)" value="([^"]*)">`)
)

func newLetterDesk(t *testing.T, db store.Backend) letterDesk {
	console, err := web.New(db, web.Options{Timeout: time.Minute, Authenticate: func(r *http.Request) (web.Operator, error) {
		name := r.Header.Get("User")
		return web.Operator{Name: name, MayAct: true, MaySeePayloads: name == "ann"}, nil
	}})
	require.NoError(t, err)
	return letterDesk{t, console}
}

func (d letterDesk) send(user, method, link string, form url.Values) string {
	request := httptest.NewRequestWithContext(d.Context(), method, "/"+link, strings.NewReader(form.Encode()))
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	request.Header.Set("Sec-Fetch-Site", "same-origin")
	request.Header.Set("User", user)
	response := httptest.NewRecorder()
	d.console.ServeHTTP(response, request)
	require.Less(d, response.Code, http.StatusBadRequest, wordsOf(response.Body.String()))
	return response.Body.String()
}

// submit opens a page, and sends its form with a reason.
func (d letterDesk) submit(link string) string {
	form := replayForm.FindStringSubmatch(d.send("ann", http.MethodGet, link, nil))
	require.NotNil(d, form, link)
	fields := url.Values{"reason": {"deployed"}}
	for _, field := range replayField.FindAllStringSubmatch(form[2], -1) {
		fields.Set(field[1], html.UnescapeString(field[2]))
	}
	return wordsOf(d.send("ann", http.MethodPost, html.UnescapeString(form[1]), fields))
}

// expectErrorText checks that pages have the text of a letter's error only for ann, and advise the option to nobody.
func (d letterDesk) expectErrorText(text string, links ...string) {
	for _, link := range links {
		page := wordsOf(d.send("ann", http.MethodGet, link, nil))
		assert.Contains(d, page, text, link)
		assert.NotRegexp(d, `wrapError|StoreErrorText|Only the type`, page, link)
		assert.NotContains(d, d.send("blind", http.MethodGet, link, nil), text, link)
	}
	assert.NotContains(d, d.send("blind", http.MethodGet, links[0], nil), "StoreErrorText")
}

func TestLettersAreReplayedThroughTheConsole(t *testing.T) {
	t.Parallel()
	for name, consume := range map[string]letterConsumer{"once": consumeLettersOnce, "gate": consumeLettersInAGate} {
		t.Run(name, func(t *testing.T) {
			replayThroughTheConsole(t, openAny(t, "memory"), consume)
		})
	}
}

func replayThroughTheConsole(t *testing.T, db *store.Database, consume letterConsumer) {
	var runs, handled atomic.Int64
	handle := func() error {
		if run := runs.Add(1); run <= 3 { // both deliveries, and the first replay
			return fmt.Errorf("refund: %w", errors.New([]string{"no such column", "no such table"}[run/3]))
		}
		handled.Add(1)
		return nil
	}
	source := make(letterSource)
	// run runs the consumer until so many letters can be replayed and none waits for that. A new consumer looks for
	// marked letters at once.
	run := func(wantRuns int64, wantLetters int, keys ...string) {
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		running.Go(func() { assert.ErrorIs(t, consume(ctx, db, source, handle), context.Canceled) })
		for _, key := range keys {
			source <- key
		}
		require.Eventually(t, func() bool {
			hasRun := runs.Load() == wantRuns
			marked, err1 := ops.List(ctx, db, ops.Filter{Kind: countersign.DeliverySubject, State: "replaying"})
			letters, err2 := ops.List(ctx, db, ops.Filter{Kind: countersign.DeliverySubject, State: "dead_letter"})
			open := slices.DeleteFunc(letters.Items, func(i ops.Item) bool { return !slices.Contains(i.Actions, ops.Replay) })
			return hasRun && errors.Join(err1, err2) == nil && len(marked.Items) == 0 && len(open) == wantLetters
		}, time.Minute, 20*time.Millisecond)
	}
	const (
		letter = "delivery/returns:1"
		story  = "?page=story&subject=" + letter
		form   = "?page=action&action=replay&subject=" + letter
		all    = "?page=bulk&action=replay&kind=delivery&state=dead_letter"
	)
	desk := newLetterDesk(t, db)
	run(2, 2, "1", "2")
	desk.expectErrorText("refund: no such column", story, form, all, "?page=search&q=1")

	desk.submit(form)
	run(3, 2)
	desk.expectErrorText("refund: no such table", story, form)
	assert.Regexp(t, `Timeline.* for the first time.* deployed by ann .*Dead letter`, wordsOf(desk.send("ann", http.MethodGet, story, nil)))

	assert.Contains(t, desk.submit(all), "Replay requested 2")
	run(5, 0)
	assert.EqualValues(t, 2, handled.Load())
	assert.Equal(t, 2, strings.Count(wordsOf(desk.send("ann", http.MethodGet, story, nil)), "deployed by ann"))
}
