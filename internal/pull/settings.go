package pull

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/broker"
)

// defaultMaxAge is how long a change of the settings can go unnoticed by default.
const defaultMaxAge = time.Minute

// Settings caches what a source knows about its queue.
type Settings[T any] struct {
	// Read asks the broker. Its error matches [countersign.ErrRefused] if the queue is unsafe, and
	// [countersign.ErrClosed] if it is gone.
	Read func(ctx context.Context) (T, error)
	// MaxAge is how long a result of Read is used; 0 is a minute.
	MaxAge time.Duration

	reading sync.Mutex // guards due and paused
	due     time.Time
	paused  error // not nil while the queue is known to be unsafe
	current atomic.Pointer[T]
}

// Get returns the settings, and reads them if that is due. It returns any error of the first reading. Later:
//
//   - If the queue is gone, Get returns that error.
//   - If the queue is unsafe, Get returns the error of [broker.Paused] until a reading succeeds.
//   - After any other error, the former result stays.
func (s *Settings[T]) Get(ctx context.Context) (*T, error) {
	s.reading.Lock()
	defer s.reading.Unlock()
	if !time.Now().Before(s.due) {
		if err := s.refresh(ctx); err != nil {
			return nil, err
		}
	}
	if s.paused != nil {
		return nil, s.paused
	}
	return s.current.Load(), nil
}

// refresh reads the settings. The caller holds reading.
func (s *Settings[T]) refresh(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	settings, err := s.Read(ctx)
	switch {
	case err == nil:
		s.current.Store(&settings)
		s.paused = nil
	case s.current.Load() == nil, errors.Is(err, countersign.ErrClosed):
		return err
	case errors.Is(err, countersign.ErrRefused):
		s.paused = broker.Paused(err)
	}
	s.due = time.Now().Add(cmp.Or(s.MaxAge, defaultMaxAge))
	return nil
}

// Cached returns the latest safe settings without asking the broker, or nil.
func (s *Settings[T]) Cached() *T { return s.current.Load() }

// Expire makes the next Get ask the broker.
func (s *Settings[T]) Expire() {
	s.reading.Lock()
	defer s.reading.Unlock()
	s.due = time.Time{}
}
