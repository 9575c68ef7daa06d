package natsjetstream

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const longStreamLength = 100 * scanLength

// A longStream has a message in each second, whose id is its sequence.
type longStream struct {
	jetstream.Stream
	latency time.Duration
	err     error
	reads   int
}

func (*longStream) CachedInfo() *jetstream.StreamInfo {
	return &jetstream.StreamInfo{State: jetstream.StreamState{FirstSeq: 1, LastSeq: longStreamLength}}
}

func (s *longStream) GetMsg(_ context.Context, sequence uint64, _ ...jetstream.GetMsgOpt) (*jetstream.RawStreamMsg, error) {
	s.reads++
	time.Sleep(s.latency)
	return &jetstream.RawStreamMsg{Sequence: sequence, Time: time.Unix(int64(sequence), 0), Header: nats.Header{jetstream.MsgIDHeader: {fmt.Sprint(sequence)}}}, s.err
}

func (s *longStream) target(committed int64, published uint64) target {
	return target{stream: s, id: fmt.Sprint(published), since: time.Unix(committed, 0), dueAt: time.Unix(committed, 0)}
}

func TestScannerLooksAfterTheCommitAndAtTheEnd(t *testing.T) {
	const committed = 200_000
	for published, isFound := range map[uint64]bool{
		committed - 1: false, committed: true, committed + scanLength - 1: true, committed + scanLength + 7: false,
		longStreamLength - scanLength + 1: true, longStreamLength: true,
	} {
		synctest.Test(t, func(t *testing.T) {
			stream := &longStream{}
			sequence, err := newScanner().find(t.Context(), stream.target(committed, published))
			require.NoError(t, err)
			assert.Equal(t, isFound, sequence == published, published)
			assert.LessOrEqual(t, stream.reads, 2*scanLength+20)
		})
	}
}

func TestScannerHasLimitedTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScanner()
		away := &longStream{latency: 2 * scanTime, err: context.DeadlineExceeded}
		_, err := s.find(t.Context(), away.target(1, 1))
		require.ErrorIs(t, err, context.DeadlineExceeded)

		slow := &longStream{latency: 10 * time.Millisecond}
		began := time.Now()
		for range 10 {
			_, err = s.find(t.Context(), slow.target(1, 0))
			require.ErrorIs(t, err, errNoScanTime)
		}
		assert.Equal(t, scanTime, time.Since(began), "the outage has used none of it")

		time.Sleep(scanPeriod)
		sequence, err := s.find(t.Context(), slow.target(5000, 5001))
		require.NoError(t, err)
		assert.EqualValues(t, 5001, sequence)
	})
}
