//go:build unix

package cluster

import (
	"net"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"
)

// SwitchOffServer kills a server for the rest of the test. Attempts to connect to its address then get no answer at
// all, as from a machine without power, because the kernel drops them while a listener's queue is full.
func (c *Cluster) SwitchOffServer(i int) {
	c.KillServer(i)
	address := c.Servers[i].Address
	listener, err := new(net.ListenConfig).Listen(c.t.Context(), "tcp", address)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = listener.Close() })
	socket, err := listener.(*net.TCPListener).SyscallConn()
	require.NoError(c.t, err)
	var listenErr error
	require.NoError(c.t, socket.Control(func(fd uintptr) { listenErr = syscall.Listen(int(fd), 1) })) // shortens the queue
	require.NoError(c.t, listenErr)

	const queued = 2 // Linux takes one more than it is told
	dialer := net.Dialer{Timeout: 200 * time.Millisecond}
	for range queued {
		if conn, err := dialer.DialContext(c.t.Context(), "tcp", address); err == nil { // or a proxy has taken the slot
			c.t.Cleanup(func() { _ = conn.Close() })
		}
	}
}
