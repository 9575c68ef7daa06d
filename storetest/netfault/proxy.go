package netfault

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// A Proxy forwards TCP connections to a server and simulates network faults. It is safe
// for concurrent use. It understands no protocol and does not support TLS.
type Proxy struct {
	target   string // empty if each connection has its own target; see DialContext
	listener net.Listener
	ctx      context.Context // cancelled by Close
	cancel   context.CancelFunc
	running  sync.WaitGroup

	mu      sync.Mutex
	links   map[*link]struct{}
	dialled map[string]chan string // the target by the client's address; see DialContext
	faults  []*Fault               // armed faults, oldest first
	delay   time.Duration
	refuses bool
	silence chan struct{} // closed when the silence ends; nil if there is none
}

// Listen starts a proxy on a free port of 127.0.0.1 that forwards to target,
// "host:port". It connects to the target once for each client connection, so the target
// may be down now. If target is empty, clients must connect with [Proxy.DialContext].
func Listen(target string) (*Proxy, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	p := &Proxy{target: target, listener: l, links: map[*link]struct{}{}, dialled: map[string]chan string{}}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	p.running.Go(p.accept)
	return p, nil
}

// Addr returns the address of the proxy, "127.0.0.1:port".
func (p *Proxy) Addr() string { return p.listener.Addr().String() }

// DialContext connects to an address through a proxy that was started without a target.
// So one proxy can stand in front of all servers that a client discovers. You can use it
// wherever a driver accepts a dialer, like [Dialer]. It supports only TCP.
func (p *Proxy) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if p.target != "" {
		return nil, &net.OpError{Op: "dial", Net: network, Err: errors.New("netfault: DialContext needs a proxy without a target, but this one forwards to " + p.target)}
	}
	if !strings.HasPrefix(network, "tcp") {
		return nil, &net.OpError{Op: "dial", Net: network, Err: errors.New("netfault: the proxy supports only TCP")}
	}
	var d net.Dialer
	c, err := d.DialContext(ctx, "tcp", p.Addr())
	if err != nil {
		return nil, err
	}
	p.targetOf(c.LocalAddr()) <- address
	return &proxied{c, remote(address)}, nil
}

// proxied is a connection whose RemoteAddr is the target. A driver may dial that address
// again, for example to cancel a query.
type proxied struct {
	net.Conn
	to remote
}

func (c *proxied) RemoteAddr() net.Addr { return c.to }

type remote string

func (remote) Network() string { return "tcp" }

func (a remote) String() string { return string(a) }

// targetOf returns the channel over which DialContext passes a client's target to the
// proxy. Both sides call it once, in any order.
func (p *Proxy) targetOf(client net.Addr) chan string {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.dialled[client.String()]
	if c == nil {
		c = make(chan string, 1)
		p.dialled[client.String()] = c
	} else {
		delete(p.dialled, client.String()) // both sides have the channel now
	}
	return c
}

// Close cuts all connections, stops the proxy and waits for its goroutines. A second
// call does nothing.
func (p *Proxy) Close() error {
	p.cancel()
	err := p.listener.Close()
	p.Cut()
	p.running.Wait()
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

// Cut resets all current connections on both sides. Data in transit is lost.
func (p *Proxy) Cut() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for l := range p.links {
		l.reset()
	}
}

// Refuse makes the proxy reset new connections at once. With false it accepts them
// again. Existing connections are not affected.
func (p *Proxy) Refuse(refuse bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.refuses = refuse
}

// Delay delays each piece of data by d, in both directions. Zero turns the delay off.
func (p *Proxy) Delay(d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.delay = d
}

// Silence makes all connections half open: they stay open, but nothing passes, not even
// the end of a connection. With false, the data that was held back passes.
func (p *Proxy) Silence(silent bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case silent && p.silence == nil:
		p.silence = make(chan struct{})
	case !silent && p.silence != nil:
		close(p.silence)
		p.silence = nil
	}
}

func (p *Proxy) accept() {
	for {
		client, err := p.listener.Accept()
		if err != nil {
			if p.ctx.Err() != nil || errors.Is(err, net.ErrClosed) {
				return
			}
			continue // the client has closed its connection already
		}
		l := &link{proxy: p, client: client.(*net.TCPConn)}
		l.ctx, l.cancel = context.WithCancel(p.ctx)
		p.mu.Lock()
		refused := p.refuses || p.ctx.Err() != nil
		if !refused {
			p.links[l] = struct{}{}
			p.running.Go(l.run)
		}
		p.mu.Unlock()
		if refused {
			if p.target == "" {
				p.targetOf(client.RemoteAddr()) // remove the client's entry
			}
			l.reset()
		}
	}
}

func (p *Proxy) forget(l *link) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.links, l)
}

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

// A Dialer opens connections that call Step before and after each Read and Write, as
// [github.com/countersign/countersign/storetest.Ladder] requires. Its DialContext can be
// used as the DialFunc of pgconn.Config, and the Dialer itself with SetDialer of
// MongoDB's client options. It is safe for concurrent use if Step is.
type Dialer struct {
	// Step may never return, because it may kill the process. It may be nil.
	Step func()

	// Net opens the connections. The zero value is ready to use.
	Net net.Dialer
}

// DialContext connects as [net.Dialer.DialContext] does.
func (d *Dialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := d.Net.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return Stepping(c, d.Step), nil
}

// Stepping returns a connection that calls step before and after each Read and Write of
// c. If step is nil, it returns c.
func Stepping(c net.Conn, step func()) net.Conn {
	if step == nil {
		return c
	}
	return &stepping{Conn: c, step: step}
}

type stepping struct {
	net.Conn
	step func()
}

func (s *stepping) Read(b []byte) (int, error) {
	s.step()
	n, err := s.Conn.Read(b)
	s.step()
	return n, err
}

func (s *stepping) Write(b []byte) (int, error) {
	s.step()
	n, err := s.Conn.Write(b)
	s.step()
	return n, err
}
