package server

import (
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
)

func TestEachSnapshotWaitsForMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		id := addJob(t, db, home, "1")
		s := serve(t, db)
		c := s.admin(overGRPC)
		earlier := c.observe(&pb.ObserveOccurrencesRequest{})
		require.Len(t, earlier.all(), 1)

		require.True(t, s.memory.observing.TryAcquire(observingBytes), "an observer that waits for a change holds nothing")
		later, leaving := c.observe(&pb.ObserveOccurrencesRequest{}), c.observe(&pb.ObserveOccurrencesRequest{})
		pass(2 * roomDelay)
		assert.Len(t, earlier.all(), 1)
		assert.Empty(t, later.all())
		require.NoError(t, c.try("GetOccurrence", &pb.GetOccurrenceRequest{Id: id}), "reads don't queue behind observers")
		leaving.stop()
		synctest.Wait()
		assert.Equal(t, 2, s.openCalls())

		s.memory.observing.Release(observingBytes)
		synctest.Wait()
		assert.Len(t, earlier.all(), 2)
		assert.Len(t, later.all(), 1)
		s.requireFreeMemory()
	})
}

// A stalledWriter is a response that nobody reads until done is closed.
type stalledWriter struct {
	header http.Header
	done   <-chan struct{}
}

func (w stalledWriter) Header() http.Header { return w.header }
func (stalledWriter) WriteHeader(int)       {}
func (stalledWriter) Flush()                {}
func (w stalledWriter) Write([]byte) (int, error) {
	<-w.done
	return 0, os.ErrDeadlineExceeded
}

func TestObserversThatReadNothingDelayNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const stalled = 2 * observingBytes / snapshotCost
		s := serve(t, newStore(t))
		c := s.admin(overGRPC)
		for range stalled {
			r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, Path+"ObserveOccurrences", strings.NewReader(enveloped(0, "")))
			require.NoError(t, err)
			r.Header = http.Header{"Authorization": {"admin"}, "Content-Type": {"application/connect+proto"}}
			go s.ServeHTTP(stalledWriter{header: http.Header{}, done: t.Context().Done()}, r)
		}
		pass(time.Second)
		require.Equal(t, stalled, s.openCalls())
		assert.Len(t, c.observe(&pb.ObserveOccurrencesRequest{}).all(), 1)
	})
}

func TestManualStatesTheSumOfTheBudgets(t *testing.T) {
	m := newBudgets()
	sum := m.waiting.capacity + m.sending.capacity + observingBytes
	for _, l := range []*lane{m.urgent, m.batches, m.ordinary, m.reading, m.large} {
		sum += l.receiving.capacity + l.capacity
	}
	page, err := os.ReadFile("../../../docs/reference/remote.md")
	require.NoError(t, err)
	assert.Contains(t, string(page), strconv.FormatInt(sum>>20, 10)+" MiB")
}
