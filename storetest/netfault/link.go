package netfault

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// A link is one client's connection together with its connection to the server.
type link struct {
	proxy  *Proxy
	client *net.TCPConn
	ctx    context.Context // cancelled when the link ends
	cancel context.CancelFunc
	// swallowing is true while replies are read and dropped; see [Proxy.LoseReply].
	swallowing atomic.Bool

	mu     sync.Mutex
	server *net.TCPConn // nil until connected
	over   bool
}

// run serves the link until both directions have ended.
func (l *link) run() {
	defer l.proxy.forget(l)
	defer l.reset()
	if !l.connect() {
		return
	}
	var toServer sync.WaitGroup
	toServer.Go(func() { l.pump(ToServer, l.client, l.server) })
	l.pump(ToClient, l.server, l.client)
	toServer.Wait()
}

// connect connects to the server. It returns false if that fails or if the link has
// ended meanwhile.
func (l *link) connect() bool {
	target := l.proxy.target
	if target == "" {
		select {
		case target = <-l.proxy.targetOf(l.client.RemoteAddr()):
		case <-l.ctx.Done():
			return false
		}
	}
	var d net.Dialer
	c, err := d.DialContext(l.ctx, "tcp", target)
	if err != nil {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.server = c.(*net.TCPConn)
	if l.over {
		abort(l.server)
	}
	return !l.over
}

// reset resets both connections. Data in transit is lost.
func (l *link) reset() { l.end(abort) }

// closeBoth closes both connections normally. Data that was sent still arrives.
func (l *link) closeBoth() { l.end(func(c *net.TCPConn) { _ = c.Close() }) }

func (l *link) end(closing func(*net.TCPConn)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.over {
		return
	}
	l.over = true
	defer l.cancel() // whoever waits for it finds the connections closed
	closing(l.client)
	if l.server != nil {
		closing(l.server)
	}
}

// abort resets a connection. It ignores errors, because the connection may be closed
// already.
func abort(c *net.TCPConn) {
	_ = c.SetLinger(0)
	_ = c.Close()
}

// pump forwards data in one direction until the connection ends.
func (l *link) pump(d Direction, from, to *net.TCPConn) {
	buffer := make([]byte, 32<<10)
	var before []byte // the last bytes that have passed, to find patterns that are split between reads
	for {
		n, err := from.Read(buffer)
		if !l.wait() {
			return
		}
		chunk := buffer[:n]
		if n > 0 {
			if d == ToClient && l.swallowing.Load() {
				l.drain()
				return
			}
			hit := l.proxy.match(l, d, before, chunk)
			if hit.fault != nil && hit.then == loseReply {
				l.swallowing.Store(true) // before the server can answer
			}
			if _, failed := to.Write(chunk[:hit.passes]); failed != nil {
				l.reset()
			}
			if hit.fault != nil {
				l.strike(hit)
				return
			}
			before = append(before, chunk...)
			before = append(before[:0], before[max(0, len(before)-longestPattern):]...)
		}
		if err != nil {
			l.ended(d, to)
			return
		}
	}
}

// strike executes a fault after its bytes have passed. Nothing more passes in this
// direction.
func (l *link) strike(hit strike) {
	switch hit.then {
	case loseReply:
		_ = l.client.SetReadDeadline(time.Now().Add(replyTimeout))
		defer l.endWithoutReply() // the pump of the other direction drops the reply, if there is one
	case loseMessage:
		l.swallowing.Store(true)
		_ = l.server.CloseWrite()
	case cut:
		l.closeBoth()
	}
	close(hit.fault.struck)
}

// replyTimeout is how long the server's connection stays open for a reply that is to be lost. It
// can't be closed at once, because a pooler would then drop the message.
const replyTimeout = 2 * time.Second

// endWithoutReply closes the way to the server when no reply is to be expected any more: the client
// has sent its next message, has left, or has reached its read deadline. The server then finishes
// what it has received and closes its side, which cuts the client.
func (l *link) endWithoutReply() {
	_, _ = l.client.Read(make([]byte, 1))
	_ = l.server.CloseWrite()
}

// drain reads and drops the server's replies until the server closes the connection.
// Only then does it cut the client. So when the client notices, the server has finished
// everything that it received.
func (l *link) drain() {
	_ = l.server.CloseWrite()
	buffer := make([]byte, 32<<10)
	for {
		if _, err := l.server.Read(buffer); err != nil {
			l.reset()
			return
		}
	}
}

// ended forwards the end of one side to the other. While replies are dropped, the
// client's connection is reset instead.
func (l *link) ended(d Direction, to *net.TCPConn) {
	if d == ToClient && l.swallowing.Load() {
		l.reset()
		return
	}
	if to.CloseWrite() != nil {
		l.reset()
	}
}

// wait blocks while the proxy delays data or is silent. It returns false if the link has
// ended.
func (l *link) wait() bool {
	l.proxy.mu.Lock()
	delay := l.proxy.delay
	l.proxy.mu.Unlock()
	if delay > 0 {
		timer := time.NewTimer(delay)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-l.ctx.Done():
			return false
		}
	}
	for {
		l.proxy.mu.Lock()
		silence := l.proxy.silence
		l.proxy.mu.Unlock()
		if silence == nil {
			return true
		}
		select {
		case <-silence:
		case <-l.ctx.Done():
			return false
		}
	}
}
