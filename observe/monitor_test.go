package observe_test

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/observe/internal/waiting"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var _ observe.Store = store.Backend(nil)

// A slowStore counts its reads. Each takes some time.
type slowStore struct {
	observe.Store
	reads atomic.Int64
	takes atomic.Int64 // in nanoseconds
	err   error
}

func (s *slowStore) CountEvidence(ctx context.Context) (map[ack.State]int, error) {
	reads := s.reads.Add(1)
	select {
	case <-time.After(time.Duration(s.takes.Load())):
		return map[ack.State]int{ack.TerminalFailure: int(reads)}, s.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func read(t *testing.T, m *observe.Monitor) (read int, waited time.Duration, err error) {
	t.Helper()
	began := time.Now()
	status, err := m.Status(t.Context())
	return status.Messages[ack.TerminalFailure], time.Since(began), err
}

// However often somebody asks, the store is read once in each interval.
func TestReadsAreRare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &slowStore{Store: adapter.Of(memory.New())}
		s.takes.Store(int64(10 * time.Millisecond))
		m := observe.New(s, observe.Options{Interval: time.Minute})
		for range 600 {
			for range 3 {
				go func() { _, _ = m.Status(t.Context()) }()
			}
			time.Sleep(time.Second)
		}
		assert.Equal(t, int64(10), s.reads.Load())
	})
}

// Nobody waits long for a slow store, and it has time for others between two reads.
func TestSlowStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &slowStore{Store: adapter.Of(memory.New())}
		s.takes.Store(int64(5 * time.Second))
		m := observe.New(s, observe.Options{})
		_, waited, err := read(t, m)
		assert.Equal(t, time.Second, waited)
		assert.ErrorIs(t, err, countersign.ErrRetryable)
		time.Sleep(10 * time.Second)
		for range 8 {
			got, waited, err := read(t, m)
			require.NoError(t, err)
			assert.Equal(t, 1, got)
			assert.Zero(t, waited)
			time.Sleep(10 * time.Second)
		}
		time.Sleep(10 * time.Second)
		got, waited, err := read(t, m) // the status before, while a new one is read
		require.NoError(t, err)
		assert.Equal(t, 1, got)
		assert.Equal(t, time.Second, waited)
		time.Sleep(10 * time.Second)
		got, _, _ = read(t, m)
		assert.Equal(t, 2, got)
	})
}

// A frozenStore stands for a process that is frozen during its first read, so that no timeout ends it.
type frozenStore struct{ *slowStore }

func (s frozenStore) CountEvidence(ctx context.Context) (map[ack.State]int, error) {
	counts, err := s.slowStore.CountEvidence(ctx)
	if s.reads.Load() == 1 {
		time.Sleep(5 * time.Minute)
	}
	return counts, err
}

func TestPauseAfterAFreezeIsCapped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &slowStore{Store: adapter.Of(memory.New())}
		m := observe.New(frozenStore{s}, observe.Options{})
		for minute := range 11 {
			_, _ = m.Status(t.Context())
			assert.Equal(t, int64(1+minute/10), s.reads.Load(), "in minute %d", minute)
			time.Sleep(time.Minute)
		}
	})
}

// A store that hangs does not answer, and is asked again soon.
func TestStoreHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &slowStore{Store: adapter.Of(memory.New())}
		m := observe.New(s, observe.Options{})
		_, _, err := read(t, m)
		require.NoError(t, err)
		s.takes.Store(int64(time.Hour))
		time.Sleep(observe.DefaultInterval)
		_, _, err = read(t, m)
		require.NoError(t, err, "the last status is new enough")
		time.Sleep(observe.DefaultInterval)
		_, waited, err := read(t, m)
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.Equal(t, time.Second, waited)
		s.takes.Store(0)
		time.Sleep(observe.DefaultInterval)
		_, _, err = read(t, m)
		require.NoError(t, err)
	})
}

func get(t *testing.T, h http.Handler) (code int, body string) {
	t.Helper()
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/health", nil))
	assert.Equal(t, "application/json", w.Header().Get("Content-Type"))
	assert.True(t, json.Valid(w.Body.Bytes()))
	return w.Code, w.Body.String()
}

func TestHealth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := observe.New(&waiting.Store{Namespaces: 1}, observe.Options{})
		code, body := get(t, m.Handler(observe.Limits{}))
		assert.Equal(t, http.StatusOK, code)
		assert.JSONEq(t, `{
			"healthy": true, "problems": [], "read_at": "`+time.Now().Format(time.RFC3339Nano)+`",
			"total": {"backlog": 15, "running": 0, "failing": 0, "stuck": 8},
			"jobs": {"waiting": 6, "backlog": 6, "oldest_seconds": 60, "quarantined": 2},
			"effects": {"oldest_seconds": 3600, "parked": 4},
			"messages": {"unknown_outcome": 5, "given_up": 0},
			"observers": {"lag": 8, "quarantined": 2}
		}`, body)
		code, _ = get(t, m.Handler(observe.Limits{JobAge: time.Minute, EffectAge: time.Hour}))
		assert.Equal(t, http.StatusOK, code)
		code, body = get(t, m.Handler(observe.Limits{JobAge: time.Minute, EffectAge: 10 * time.Minute}))
		assert.Equal(t, http.StatusServiceUnavailable, code)
		assert.Contains(t, body, `["the oldest effect waits for 3600 seconds, and the limit is 600"]`)
		time.Sleep(time.Second) // it gets older without another read
		code, body = get(t, m.Handler(observe.Limits{JobAge: time.Minute}))
		assert.Equal(t, http.StatusServiceUnavailable, code)
		assert.Contains(t, body, `["the oldest job waits for 61 seconds, and the limit is 60"]`)
	})
}

// The error of a store can have names of hosts and users.
func TestHealthHidesErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &slowStore{Store: adapter.Of(memory.New()), err: errors.New("private")}
		code, body := get(t, observe.New(s, observe.Options{}).Handler(observe.Limits{}))
		assert.Equal(t, http.StatusServiceUnavailable, code)
		assert.JSONEq(t, `{"healthy": false, "problems": ["the store does not answer"]}`, body)
	})
}
