package brokerrun

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Traffic begins with a surge, in whose middle the fault happens. Then it goes on with growing pauses, so that even a
// consumer that handles one message at a time on a busy machine catches up.
const (
	trafficKeys   = 8
	surgeRequests = 12 // for each key
	pauseGrowth   = time.Second
	// entriesBeforeFault is how much of the surge each consumer handles before the fault.
	entriesBeforeFault = 16
)

// duringTraffic calls happen while messages are on their way. The traffic ends when work has resumed afterwards.
func (r *run) duringTraffic(t *testing.T, happen func()) {
	t.Helper()
	before := r.books.sentSoFar()
	ended := make(chan struct{})
	// After a failure, the web process may be gone. Otherwise each request is finished, so the books know its outcome.
	ctx, cancel := context.WithCancel(t.Context())
	var senders sync.WaitGroup
	defer func() {
		close(ended)
		if t.Failed() {
			cancel()
		}
		senders.Wait()
		cancel()
		t.Logf("%d messages", len(r.books.sentSoFar())-len(before))
	}()
	for i := range trafficKeys {
		key := trafficKey(len(before), i)
		senders.Go(func() { r.keepSending(ctx, t, key, ended) })
	}
	for _, consumer := range consumers {
		goal := len(entriesOf(before, consumer)) + entriesBeforeFault
		r.await(t, func(ctx context.Context) (int, error) {
			count, err := r.books.countEntries(ctx, consumer)
			return max(goal-count, 0), err
		})
	}
	happen()
	r.awaitResumed(t, "after the fault")
}

// trafficKey returns a key that no earlier traffic has used.
func trafficKey(sentBefore, i int) string { return fmt.Sprintf("order-%d-%d", sentBefore, i) }

// keepSending sends requests with both kinds of messages until ended is closed.
func (r *run) keepSending(ctx context.Context, t *testing.T, key string, ended <-chan struct{}) {
	t.Helper()
	for request := 0; ; request++ {
		pair := pairOf(key, request)
		if !assert.NoError(t, r.send(ctx, pair...)) {
			return
		}
		r.books.add(pair...)
		pause := time.Duration(max(request+1-surgeRequests, 0)) * pauseGrowth
		select {
		case <-time.After(pause):
		case <-ended:
			return
		}
	}
}

// pairOf returns the messages of a key's request, one of each kind.
func pairOf(key string, request int) []message {
	return []message{{key: key, order: order{Number: 2 * request}}, {key: key, order: order{Number: 2*request + 1}}}
}

// awaitResumed sends messages with new keys, and waits until these and all earlier ones are handled.
func (r *run) awaitResumed(t *testing.T, when string) {
	t.Helper()
	began := time.Now()
	sentBefore := len(r.books.sentSoFar())
	var fresh []message
	for i := range trafficKeys {
		fresh = append(fresh, pairOf(trafficKey(sentBefore, i), 0)...)
	}
	require.NoError(t, r.send(t.Context(), fresh...))
	r.books.add(fresh...)
	r.awaitHandled(t, r.books.sentSoFar())
	t.Logf("%s, the service has caught up in %v", when, time.Since(began).Round(time.Second))
}

// send repeats a request until the web process accepts it.
func (r *run) send(ctx context.Context, sent ...message) error {
	var outgoing []relay.Message
	for _, m := range sent {
		payload, err := json.Marshal(m.order)
		if err != nil {
			return err
		}
		outgoing = append(outgoing, relay.Message{Kind: m.kind(), Key: m.key, ID: strconv.Itoa(m.Number), Payload: payload})
	}
	body, err := json.Marshal(outgoing)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for {
		status, answer, err := r.askWeb(ctx, http.MethodPost, "/orders", body)
		if err == nil && status == http.StatusOK {
			return nil
		}
		select {
		case <-time.After(250 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("the web process accepts no request: status %d, answer %q, error %v: %w", status, answer, fmt.Sprint(err), ctx.Err())
		}
	}
}

func (r *run) askWeb(ctx context.Context, method, path string, body []byte) (status int, answer []byte, err error) {
	request, err := http.NewRequestWithContext(ctx, method, r.service.web.url(path), bytes.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0, nil, err
	}
	defer func() { _ = response.Body.Close() }()
	answer, err = io.ReadAll(response.Body)
	return response.StatusCode, answer, err
}
