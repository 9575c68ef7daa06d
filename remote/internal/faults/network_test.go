//go:build unix

package faults

import (
	"errors"
	"net"
	"os"
	"sync"
	"sync/atomic"
)

// A network is a listener whose connections can go silent, as when a firewall forgets them or a cable is cut.
type network struct {
	net.Listener
	dropped atomic.Int64 // bytes, in both directions

	mu     sync.Mutex
	conns  []*conn
	isDown bool // new connections are silent too
}

func (n *network) Accept() (net.Conn, error) {
	accepted, err := n.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c := &conn{Conn: accepted, network: n, closed: make(chan struct{})}
	n.mu.Lock()
	defer n.mu.Unlock()
	c.isSilent.Store(n.isDown)
	n.conns = append(n.conns, c)
	return c, nil
}

// silence silences the open connections for good.
func (n *network) silence() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.conns {
		c.isSilent.Store(true)
	}
}

func (n *network) setDown(isDown bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.isDown = isDown
}

// closeAll lets both sides notice that their connections are gone.
func (n *network) closeAll() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.conns {
		close(c.closed)
		_ = c.Conn.Close()
	}
	n.conns = nil
}

// A conn that is silent drops all data, and hides from each side that the other one has closed it.
type conn struct {
	net.Conn
	network  *network
	isSilent atomic.Bool
	closed   chan struct{} // by closeAll
}

func (c *conn) Read(data []byte) (int, error) {
	for {
		count, err := c.Conn.Read(data)
		switch {
		case !c.isSilent.Load():
			return count, err
		case errors.Is(err, os.ErrDeadlineExceeded): // net/http ends a read of its own in this way
			return 0, err
		case err != nil:
			<-c.closed
			return 0, err
		}
		c.network.dropped.Add(int64(count))
	}
}

func (c *conn) Write(data []byte) (int, error) {
	if !c.isSilent.Load() {
		return c.Conn.Write(data)
	}
	c.network.dropped.Add(int64(len(data)))
	return len(data), nil
}

func (c *conn) Close() error {
	if c.isSilent.Load() {
		return nil
	}
	return c.Conn.Close()
}
