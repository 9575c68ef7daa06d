package postgres_test

import (
	"bytes"
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
)

var errLost = errors.New("the wire is cut")

// A wire is what happens to connections on their way to the server. Its
// functions are called around every write of a connection.
type wire struct {
	before func(sent []byte) bool // true: the connection is lost, and nothing is sent
	after  func(sent []byte) bool // true: the server carries out what was sent, and the connection is lost
	step   func()                 // called before and after each read and write

	mu      sync.Mutex
	isDeaf  bool       // nothing reaches the server, and nobody is told
	unheard []net.Conn // the connections that have written since then
}

func (w *wire) deafen() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.isDeaf = true
}

// mend ends the deafness. It closes the connections that have lost a write, on which pgx would wait
// for 15 seconds.
func (w *wire) mend() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.isDeaf = false
	for _, conn := range w.unheard {
		_ = conn.Close()
	}
	w.unheard = nil
}

// dropWrite reports whether a write of the connection gets lost.
func (w *wire) dropWrite(conn net.Conn) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.isDeaf {
		w.unheard = append(w.unheard, conn)
	}
	return w.isDeaf
}

// pool returns a pool whose connections go through the wire.
func (w *wire) pool(t testing.TB, dsn string) *pgxpool.Pool {
	t.Helper()
	config, err := w.config(dsn)
	require.NoError(t, err)
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	return pool
}

func (w *wire) config(dsn string) (*pgxpool.Config, error) {
	config, err := pgxpool.ParseConfig(dsn)
	if err != nil {
		return nil, err
	}
	config.ConnConfig.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := (&net.Dialer{}).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return &wiredConn{Conn: conn, wire: w}, nil
	}
	return config, nil
}

type wiredConn struct {
	net.Conn
	wire *wire
	lost atomic.Bool

	// sending is held until it is known whether the reply gets lost. During a slow write, pgx reads in the background.
	sending sync.Mutex
}

func (c *wiredConn) Write(b []byte) (int, error) {
	w := c.wire
	if w.step != nil {
		w.step()
		defer w.step()
	}
	if w.dropWrite(c) {
		return len(b), nil
	}
	if w.before != nil && w.before(b) {
		_ = c.Close()
		return 0, errLost
	}
	if w.after == nil {
		return c.Conn.Write(b)
	}
	c.sending.Lock()
	defer c.sending.Unlock()
	n, err := c.Conn.Write(b)
	if err == nil && w.after(b) {
		c.lost.Store(true)
	}
	return n, err
}

func (c *wiredConn) isReplyLost() bool {
	c.sending.Lock()
	defer c.sending.Unlock()
	return c.lost.Load()
}

// swallow waits for the rest of the server's reply, and cuts the connection.
func (c *wiredConn) swallow(reply []byte) {
	_ = c.SetReadDeadline(time.Now().Add(patience))
	buf := make([]byte, 1<<16)
	// The last message is ReadyForQuery: Z, its length 5, and the state.
	for len(reply) == 0 || !bytes.HasSuffix(reply[:len(reply)-1], []byte{'Z', 0, 0, 0, 5}) {
		n, err := c.Conn.Read(buf)
		if err != nil {
			break
		}
		reply = append(reply, buf[:n]...)
	}
	_ = c.Close()
}

func (c *wiredConn) Read(b []byte) (int, error) {
	if c.wire.step != nil {
		c.wire.step()
		defer c.wire.step()
	}
	n, err := c.Conn.Read(b)
	if c.isReplyLost() {
		c.swallow(bytes.Clone(b[:n]))
		return 0, errLost
	}
	return n, err
}
