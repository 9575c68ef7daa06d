package server

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/store"
)

func gzipped(t *testing.T, text string) string {
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	_, err := io.WriteString(w, text)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	return packed.String()
}

func enveloped(flags byte, message string) string {
	return string(binary.BigEndian.AppendUint32([]byte{flags}, uint32(len(message)))) + message
}

// handle calls the handler without a connection, with further headers as names and values.
func (s *site) handle(token, method string, body io.Reader, headers ...string) *httptest.ResponseRecorder {
	r := httptest.NewRequestWithContext(s.t.Context(), http.MethodPost, Path+method, body)
	r.Header = http.Header{"Authorization": {token}, "Content-Type": {"application/json"}}
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	w := httptest.NewRecorder()
	s.ServeHTTP(w, r)
	return w
}

func kindOf(w *httptest.ResponseRecorder) string { return w.Header().Get("Countersign-Kind") }

// requireFreeMemory checks that no call has kept a charge.
func (s *site) requireFreeMemory() {
	s.t.Helper()
	synctest.Wait()
	quotas := []*quota{s.memory.waiting, s.memory.sending}
	for _, l := range []*lane{s.memory.urgent, s.memory.batches, s.memory.ordinary, s.memory.reading, s.memory.large} {
		require.True(s.t, l.working.TryAcquire(l.capacity))
		l.working.Release(l.capacity)
		quotas = append(quotas, l.receiving)
	}
	require.True(s.t, s.memory.observing.TryAcquire(observingBytes))
	s.memory.observing.Release(observingBytes)
	for _, q := range quotas {
		require.Zero(s.t, q.used)
		require.Empty(s.t, q.byCaller)
	}
}

func recordOf(id, size int) string {
	return fmt.Sprintf(`{"trigger":"mail","idempotencyId":"%d","payload":[%s]}`, id, jsonText(size))
}

func TestCallerWithoutTheRightIsDeniedUnread(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := serveNothing(t)
		s.grant(Caller{Name: "nobody", Scopes: []countersign.Scope{whole}})
		for _, name := range callNames()[1:] {
			w := s.handle("nobody", name, unreadBody{t}, "Content-Type", "application/grpc-web")
			assert.Equal(t, "denied", w.Header().Get("Countersign-Type"), name)
		}
	})
}

// A gatedStore lets no job be recorded until its gate is closed.
type gatedStore struct {
	store.Wrapper
	gate    chan struct{}
	entered *atomic.Int32
}

func (s gatedStore) RecordOccurrences(ctx context.Context, req occurrence.RecordOccurrences) ([]occurrence.Recorded, error) {
	s.entered.Add(1)
	<-s.gate
	return s.Wrapper.RecordOccurrences(ctx, req)
}

func TestLargeRequestsTakeTurnsAndDelayNoSettlement(t *testing.T) {
	for _, encoding := range []string{"identity", "gzip"} {
		synctest.Test(t, func(t *testing.T) {
			const size, calls = 900 << 10, 24
			db := newStore(t)
			addJob(t, db, home, "running")
			gated := gatedStore{store.Wrap(db), make(chan struct{}), new(atomic.Int32)}
			s := serve(t, gated)
			c := s.admin(overGRPC)
			job := c.claimOne(home, "w")

			kinds := make(chan string, calls)
			for i := range calls {
				body := recordOf(i, size)
				if encoding == "gzip" {
					body = gzipped(t, body)
				}
				go func() {
					kinds <- kindOf(s.handle("admin", "RecordOccurrence", strings.NewReader(body), "Content-Encoding", encoding))
				}()
			}
			synctest.Wait()
			admitted := int(gated.entered.Load())
			require.Positive(t, admitted)
			require.Less(t, admitted, calls)
			require.NoError(t, c.try("RenewOccurrenceLease", &pb.RenewOccurrenceLeaseRequest{Lease: job.GetLease()}))
			require.NoError(t, c.try("CompleteOccurrence", &pb.CompleteOccurrenceRequest{Lease: job.GetLease()}))
			assert.Empty(t, kinds, "the others wait")

			pass(roomDelay)
			for range calls - admitted {
				assert.Equal(t, "retryable", <-kinds)
			}
			assert.Equal(t, 1, strings.Count(s.journal.String(), "no memory for it\" call=RecordOccurrence caller=admin"))
			close(gated.gate)
			for range admitted {
				assert.Empty(t, <-kinds)
			}
			assert.EqualValues(t, admitted, gated.entered.Load())
			s.requireFreeMemory()
		})
	}
}

func TestDecodedRequestsKeepOnlyTheMemoryThatTheyNeed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, calls = 200 << 10, 12
		db := newStore(t)
		addJob(t, db, home, "registers the kind")
		gated := gatedStore{store.Wrap(db), make(chan struct{}), new(atomic.Int32)}
		s := serve(t, gated)
		s.admin(overJSON)
		kinds := make(chan string, calls)
		for i := range calls {
			go func() { kinds <- kindOf(s.handle("admin", "RecordOccurrence", strings.NewReader(recordOf(i, size)))) }()
		}
		synctest.Wait()
		assert.EqualValues(t, calls, gated.entered.Load())
		close(gated.gate)
		for range calls {
			assert.Empty(t, <-kinds)
		}
		s.requireFreeMemory()
	})
}

func TestRefusalsBetweenTwoLinesAreCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var refusals refusalCount
		assert.Equal(t, []int{1, 0, 0}, []int{refusals.add(), refusals.add(), refusals.add()})
		pass(refusalLogInterval)
		assert.Equal(t, 3, refusals.add())
	})
}

func TestStalledBodiesUseOnlyTheirCallersShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		addJob(t, db, home, "running")
		s := serve(t, db, func(s *site) { s.memory.large.receiving = newQuota(3 << 20) })
		c := s.admin(overJSON)
		job := c.claimOne(home, "w")
		s.grant(Caller{Name: "other", Scopes: []countersign.Scope{whole}, Rights: allRights})

		kinds := make(chan string)
		var stalled []*io.PipeWriter
		for range 4 {
			body, w := io.Pipe()
			stalled = append(stalled, w)
			go func() { kinds <- kindOf(s.handle("admin", "CompleteOccurrences", body)) }()
			_, err := w.Write(make([]byte, 300<<10))
			require.NoError(t, err)
		}
		assert.Equal(t, "retryable", kindOf(s.handle("admin", "RecordOccurrence", strings.NewReader(recordOf(1, 300<<10)))))
		assert.Empty(t, kindOf(s.handle("other", "RecordOccurrence", strings.NewReader(recordOf(2, 300<<10)))))
		assert.Empty(t, kindOf(s.handle("admin", "RecordOccurrence", strings.NewReader(recordOf(3, 100<<10)))))
		require.NoError(t, c.try("CompleteOccurrence", &pb.CompleteOccurrenceRequest{Lease: job.GetLease()}))

		for _, w := range stalled {
			w.CloseWithError(io.ErrUnexpectedEOF)
			assert.Equal(t, "retryable", <-kinds)
		}
		s.requireFreeMemory()
	})
}

func TestResponseWithoutMemoryCostsNoAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		addLargeJobs(t, db, home, 1)
		id := occurrence.ID(home, "mail", "large 0")
		s := serve(t, db)
		c := s.admin(overGRPC)
		release := s.memory.sending.take("admin", s.memory.sending.share, false)
		requireError(t, "retryable unavailable", c.try("GetOccurrence", &pb.GetOccurrenceRequest{Id: id}))
		requireError(t, "retryable unavailable", c.try("ClaimOccurrences", &pb.ClaimOccurrencesRequest{Worker: "w"}))
		release()
		assert.EqualValues(t, 1, c.claimOne(home, "w").GetAttempt())
		s.requireFreeMemory()
	})
}

func TestLongCallsLeaveTheirLanesFree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := serve(t, newStore(t))
		c := s.admin(overGRPC)
		c.attend(home, "w")
		c.poll("w", longestWait)
		c.observe(&pb.ObserveOccurrencesRequest{})
		require.Equal(t, 3, s.openCalls())
		s.requireFreeMemory()
	})
}
