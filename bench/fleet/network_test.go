package fleet

import (
	"context"
	"encoding/binary"
	"net"
	"sync/atomic"
	"time"
)

// A network connects the pods to their database. It counts and delays each write, because the drivers make one for each round trip.
type network struct {
	delay      atomic.Int64 // a time.Duration
	roundTrips atomic.Int64
	statements atomic.Int64 // meaningful only on Postgres without TLS
	freeze     atomic.Pointer[freeze]
}

type dialer interface {
	DialContext(ctx context.Context, protocol, address string) (net.Conn, error)
}

// A link is the dialer of one pod.
type link struct{ network *network }

func (l *link) DialContext(ctx context.Context, protocol, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, protocol, address)
	if err != nil {
		return nil, err
	}
	return linkConn{conn, l}, nil
}

type linkConn struct {
	net.Conn
	link *link
}

func (c linkConn) Write(data []byte) (int, error) {
	n := c.link.network
	time.Sleep(time.Duration(n.delay.Load()))
	if f := n.freeze.Load(); f != nil {
		f.noteWrite(c.link)
		f.awaitThaw(c.link)
	}
	n.roundTrips.Add(1)
	n.statements.Add(countStatements(data))
	return c.Conn.Write(data)
}

func (c linkConn) Read(data []byte) (int, error) {
	n, err := c.Conn.Read(data)
	if f := c.link.network.freeze.Load(); f != nil {
		f.noteRead(c.link, data[:n])
	}
	return n, err
}

// Close waits too. Otherwise a timeout in a frozen pod would close the connection and release its locks.
func (c linkConn) Close() error {
	if f := c.link.network.freeze.Load(); f != nil {
		f.awaitThaw(c.link)
	}
	return c.Conn.Close()
}

// countStatements counts the Execute and Query messages of the Postgres protocol. A message is a type byte, a length that includes
// itself, and a body. The startup message has no type, and begins with a zero.
func countStatements(data []byte) (count int64) {
	for len(data) >= 5 && data[0] != 0 {
		if data[0] == 'E' || data[0] == 'Q' {
			count++
		}
		size := 1 + int(binary.BigEndian.Uint32(data[1:]))
		data = data[min(size, len(data)):]
	}
	return count
}
