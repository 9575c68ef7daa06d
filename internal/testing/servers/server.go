package servers

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"
)

// A server is a database server or a broker that this program has started.
type server struct {
	address string // the connection string for clients
	// ready connects like a client and returns nil if the server can be used.
	ready func(ctx context.Context) error
	host  host
	start func(context.Context) (*server, error) // starts another server of the same kind
	// admin runs the server's command-line tool and returns its output. It is nil if tests need none.
	admin func(ctx context.Context, arguments []string) (string, error)

	stopped bool       // guarded by mu
	mu      sync.Mutex // allows one restart at a time, and none during stop
}

// A host runs a server: it is a process or a container.
type host interface {
	start(ctx context.Context) error // may be called again after kill; uses the same data and port
	alive() bool
	kill() error   // like kill -9
	remove() error // stops the server and deletes everything that it used
	output() string
}

// The times are for a slow machine that is busy with other work.
const (
	startTimeout = 2 * time.Minute
	pollInterval = 20 * time.Millisecond
)

// startServer starts a server and waits until it is ready. If that fails, it removes the
// server.
func startServer(ctx context.Context, s *server) (_ *server, err error) {
	running := false
	defer func() { // deferred, so that it also runs after a panic
		if !running {
			err = errors.Join(err, s.host.remove())
		}
	}()
	if err := s.startAndWait(ctx); err != nil {
		return nil, err
	}
	running = true
	return s, nil
}

// startAndWait starts the server and waits until it is ready.
func (s *server) startAndWait(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	if err := s.host.start(ctx); err != nil {
		return err
	}
	poll := time.NewTicker(pollInterval)
	defer poll.Stop()
	for {
		err := s.ready(ctx)
		if err == nil {
			return nil
		}
		if !s.host.alive() {
			return fmt.Errorf("%w; its output:\n%s", errEnded, s.host.output())
		}
		select {
		case <-poll.C:
		case <-ctx.Done():
			return fmt.Errorf("the server did not get ready: %w: %w; its output:\n%s", context.Cause(ctx), err, s.host.output())
		}
	}
}

var errEnded = errors.New("the server exited during startup")

// restart kills the server and starts it again on the same data and port.
func (s *server) restart(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.host.kill(); err != nil {
		return err
	}
	// Processes of the killed server may live on for a moment. For example, a Postgres
	// process that has not noticed the kill still holds shared memory. So retry for a
	// while.
	deadline := time.Now().Add(30 * time.Second)
	for {
		err := s.startAndWait(ctx)
		if err == nil || !errors.Is(err, errEnded) || time.Now().After(deadline) {
			return err
		}
	}
}

// stop stops the server and removes it. A second call does nothing.
func (s *server) stop() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped {
		return nil
	}
	s.stopped = true
	return s.host.remove()
}

// retryPorts calls start with a free port. If the server exits during startup,
// retryPorts tries another port, because another program may have taken the first one
// meanwhile.
func retryPorts(start func(port int) (*server, error)) (*server, error) {
	var failed error
	for range 3 {
		port, err := freePort()
		if err != nil {
			return nil, err
		}
		s, err := start(port)
		if err == nil || !errors.Is(err, errEnded) {
			return s, err
		}
		failed = err
	}
	return nil, failed
}

// dialPort returns nil if something listens on the port.
func dialPort(ctx context.Context, port int) error {
	var d net.Dialer
	c, err := d.DialContext(ctx, "tcp", localAddress(port))
	if err != nil {
		return err
	}
	return c.Close()
}
