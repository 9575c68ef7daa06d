package server

import (
	"context"
	"errors"
	"net/http"
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/store"
)

// streamCounts limits the long calls of each caller. Each method has its own count, so that waiting claims can't keep a worker from
// attending again.
type streamCounts struct {
	limit  int           // Options.MaxStreams
	claims waitingClaims // by worker

	mu   sync.Mutex
	open map[streamKey]int
}

type streamKey struct{ caller, method string }

// add reports whether there was room for one more.
func (s *streamCounts) add(key streamKey, limit int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.open[key] >= limit {
		return false
	}
	if s.open == nil {
		s.open = map[streamKey]int{}
	}
	s.open[key]++
	return true
}

func (s *streamCounts) remove(key streamKey) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open[key]--
	if s.open[key] == 0 {
		delete(s.open, key)
	}
}

// hold begins a long call, unless its caller has limit of them already. The context that it returns also ends when the server stops.
// Call end when the call is over.
func (c *call) hold(ctx context.Context, limit int) (held context.Context, end func(), err error) {
	if c.host.hasStopped() {
		return nil, nil, wire.ErrShuttingDown
	}
	key := streamKey{caller: c.caller().Name, method: c.name}
	if !c.streams.add(key, limit) {
		return nil, nil, wire.ErrTooManyStreams
	}
	_, leavePoll := c.polls.join(c.Server, c.host, func() *host { return c.host })
	held, cancel := context.WithCancelCause(ctx)
	forget := context.AfterFunc(c.host.ctx, func() {
		c.response.hurry()
		cancel(wire.ErrShuttingDown)
	})
	return held, func() {
		forget()
		cancel(nil)
		leavePoll()
		c.streams.remove(key)
	}, nil
}

// holdStream is hold for a stream. Its context also ends when the caller has lost the right or the scope.
func (c *call) holdStream(ctx context.Context, scope countersign.Scope, limit int) (held context.Context, end func(), err error) {
	held, endHold, err := c.hold(ctx, limit)
	if err != nil {
		return nil, nil, err
	}
	c.response.liftDeadlines()
	held, cancel := context.WithCancelCause(held)
	again := c.request.Clone(held) // Authenticate may still run when the handler has returned
	again.Body = http.NoBody
	go func() { cancel(c.recheck(again, scope)) }()
	return held, endHold, nil
}

// whyEnded returns the error of a long call whose context has ended.
func whyEnded(ctx context.Context) error {
	cause := context.Cause(ctx)
	_, isUnauthenticated := errors.AsType[*wire.UnauthenticatedError](cause)
	_, isDenied := errors.AsType[*wire.DeniedError](cause)
	isEndedByServer := errors.Is(cause, errNoVerdict) || errors.Is(cause, wire.ErrShuttingDown)
	if isUnauthenticated || isDenied || isEndedByServer {
		return cause
	}
	return store.CheckContext(ctx)
}
