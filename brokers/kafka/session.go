package kafka

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/timer"
)

// A session is a source's work from its first Receive until Flush.
//
// It needs no callbacks for rebalances. An offset before which all records are settled is safe to
// commit, whoever owns the partition. Two owners also keep the order of a key, because each begins a
// record only after it has seen the one before settled. So a partition that was revoked is dropped
// only to save work.
type session struct {
	client *client
	log    *slog.Logger

	moved          chan struct{}      // has an element if an offset may be due for a commit
	stopBackground context.CancelFunc // ends the committer and the watchers
	committer      sync.WaitGroup
	committing     sync.Mutex // is held from the choice of offsets until they are committed, so that none goes back

	mu         sync.Mutex
	partitions map[partitionID]*partition
	ready      []*entry           // can be delivered, oldest first
	wake       context.CancelFunc // ends the latest poll
	checkedAt  time.Time          // when revoked partitions were last dropped
	isStopped  bool
	ended      error // why no more records can come, or nil
}

func startSession(c *client, log *slog.Logger) *session {
	ctx, cancel := context.WithCancel(c.Context())
	s := &session{
		client: c, log: log, moved: make(chan struct{}, 1), stopBackground: cancel,
		partitions: map[partitionID]*partition{}, wake: func() {},
	}
	s.committer.Go(func() { s.keepCommitting(ctx) })
	go s.watchBrokers(ctx) // stop does not wait for it: a ping can hang, and the last commit must not
	go s.watchMarkers(ctx)
	return s
}

var errStopped = errors.New("kafka: the source was stopped during Receive")

// next returns the next entry to deliver. It polls only while there is none, so records stay in the
// client's buffer until handlers are free for them.
func (s *session) next(ctx context.Context) (*entry, error) {
	for ctx.Err() == nil {
		e, err := s.takeReady()
		if e != nil || err != nil {
			return e, err
		}
		polling, wake := context.WithCancel(ctx)
		if s.preparePoll(wake) {
			s.poll(ctx, polling)
		}
		wake()
	}
	return nil, ctx.Err()
}

// takeReady returns an entry that can be delivered, or nil.
func (s *session) takeReady() (*entry, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isStopped {
		return nil, errStopped
	}
	if s.ended != nil {
		return nil, s.ended
	}
	s.dropRevoked()
	for len(s.ready) > 0 {
		e := s.ready[0]
		s.ready[0] = nil
		s.ready = s.ready[1:]
		if !e.partition.isDropped {
			e.deliveries++
			return e, nil
		}
	}
	return nil, nil
}

// preparePoll reports whether a poll is still needed. If so, the next entry that gets ready calls wake.
func (s *session) preparePoll(wake context.CancelFunc) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isStopped || len(s.ready) > 0 {
		return false
	}
	s.pauseFull()
	s.wake = wake
	return true
}

// offer makes an entry ready, unless it is nil. The caller holds mu.
func (s *session) offer(e *entry) {
	if e != nil {
		s.ready = append(s.ready, e)
		s.wake()
	}
}

// settle marks a delivered entry as finished.
func (s *session) settle(e *entry) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !e.partition.isDropped {
		s.offer(e.partition.settle(e))
		s.requestCommit()
	}
}

// retry delivers an entry again after a delay.
func (s *session) retry(e *entry, delay time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if e.partition.isDropped {
		return
	}
	e.partition.waitingBytes += e.size()
	e.timer = timer.AfterFunc(delay, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		e.partition.waitingBytes -= e.size()
		s.offer(e)
	})
}

// The memory for records that wait for their key or for a delay.
const (
	maxWaitingBytes             = 64 << 20
	maxWaitingBytesPerPartition = 4 << 20
)

// pauseFull stops fetching the partitions in which too much waits, and resumes the others. The caller holds mu.
func (s *session) pauseFull() {
	limit := min(maxWaitingBytesPerPartition, maxWaitingBytes/max(len(s.partitions), 1))
	for _, p := range s.partitions {
		switch {
		case !p.isPaused && p.waitingBytes >= limit:
			p.isPaused = true
			s.client.PauseFetchPartitions(p.id.asMap())
		case p.isPaused && p.waitingBytes <= limit/2:
			p.isPaused = false
			s.client.ResumeFetchPartitions(p.id.asMap())
		}
	}
}

// checkOwnerEvery is how long records of a revoked partition can still be delivered.
const checkOwnerEvery = 100 * time.Millisecond

// dropRevoked drops the partitions that the client has lost. It must run between polls: a fetch
// from before the loss would begin the partition anew, behind the open records that were dropped.
// The caller holds mu.
func (s *session) dropRevoked() {
	if time.Since(s.checkedAt) < checkOwnerEvery {
		return
	}
	s.checkedAt = time.Now()
	owned := s.client.ownedPartitions()
	for id, p := range s.partitions {
		if !owned[id] {
			s.drop(p)
		}
	}
}

// drop forgets a partition. The client must fetch it next from a committed offset. The caller holds mu.
func (s *session) drop(p *partition) {
	delete(s.partitions, p.id)
	p.isDropped = true
	for e := range p.entries {
		if e.timer != nil {
			e.timer.Stop()
		}
	}
	if p.isPaused {
		s.client.ResumeFetchPartitions(p.id.asMap())
	}
}

// stop commits what is settled, and forgets the rest.
func (s *session) stop(ctx context.Context) error {
	s.mu.Lock()
	s.isStopped = true
	s.wake()
	s.mu.Unlock()

	s.stopBackground()
	s.committer.Wait()
	err := s.commitAtEnd(ctx)
	if err == nil {
		s.commitPastMarkers(ctx, s.settledOffsets(), s.client.lastSearchTime(ctx))
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.partitions {
		s.drop(p)
	}
	s.ready = nil
	return err
}
