package clusters

import (
	"io"
	"net"
	"net/url"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// A Stepper is a proxy before one node, which stops a client before a command. The client can be another process.
type Stepper struct {
	URI string // for the client

	isCounted func(message []byte) bool

	mu      sync.Mutex
	left    int           // counted messages that may still pass
	stopped chan struct{} // is closed when a message has to wait
	resumed chan struct{} // nil while all messages pass
}

// NewStepper returns a proxy before the node of a connection string. Messages that are not counted always pass.
func NewStepper(t testing.TB, uri string, isCounted func(message []byte) bool) *Stepper {
	t.Helper()
	address, err := url.Parse(uri)
	require.NoError(t, err)
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	s := &Stepper{URI: "mongodb://" + listener.Addr().String() + "/?directConnection=true", isCounted: isCounted}
	t.Cleanup(func() {
		s.Resume()
		_ = listener.Close()
	})
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go s.serve(client, address.Host)
		}
	}()
	return s
}

// StopAfter lets so many commands pass. The channel is closed when a further one has come.
func (s *Stepper) StopAfter(commands int) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.left = commands
	s.stopped = make(chan struct{})
	s.resumed = make(chan struct{})
	return s.stopped
}

// Resume lets all commands pass.
func (s *Stepper) Resume() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.resumed != nil {
		close(s.resumed)
		s.resumed = nil
	}
}

func (s *Stepper) serve(client net.Conn, host string) {
	server, err := net.Dial("tcp", host) //nolint:noctx // it lasts as long as the client's connection
	if err != nil {
		_ = client.Close()
		return
	}
	connections := link{caller: client, server: server}
	defer connections.close()
	go func() {
		defer connections.close()
		_, _ = io.Copy(client, server)
	}()
	for {
		message, err := readMessage(client)
		if err != nil {
			return
		}
		if resumed := s.admit(message); resumed != nil {
			<-resumed
		}
		if _, err := server.Write(message); err != nil {
			return
		}
	}
}

// admit returns the channel for which a message must wait, or nil.
func (s *Stepper) admit(message []byte) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.resumed == nil || !s.isCounted(message) {
		return nil
	}
	s.left--
	if s.left >= 0 {
		return nil
	}
	if s.left == -1 {
		close(s.stopped)
	}
	return s.resumed
}
