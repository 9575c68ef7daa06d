package frozen_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"net"
	"sync"
)

// A link is the network of one pod. While it is frozen, the pod can neither send, connect nor close a connection. So
// the server learns nothing, also when the pod's own timeouts end.
type link struct {
	isRoundTrip func(sent []byte) bool

	mu         sync.Mutex
	roundTrips int
	freezeAt   int           // the number of the round trip that is not sent; 0 is none
	frozen     chan struct{} // is closed when that round trip is reached
	thawed     chan struct{} // nil unless the link is frozen
}

// freezeBefore counts round trips from now on, and freezes the link before that with a number. The first has number 1.
func (l *link) freezeBefore(roundTrip int) (frozen <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.roundTrips = 0
	l.freezeAt = roundTrip
	l.frozen = make(chan struct{})
	return l.frozen
}

// thaw lets the pod go on where it has stopped. It returns the number of round trips since [link.freezeBefore].
func (l *link) thaw() (roundTrips int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.freezeAt = 0
	if l.thawed != nil {
		close(l.thawed)
		l.thawed = nil
	}
	return l.roundTrips
}

// pass returns when the link is not frozen. sent is what the pod is about to send, or nil.
func (l *link) pass(sent []byte) {
	l.mu.Lock()
	if l.thawed == nil && len(sent) > 0 && l.isRoundTrip(sent) {
		l.roundTrips++
		if l.roundTrips == l.freezeAt {
			l.thawed = make(chan struct{})
			close(l.frozen)
		}
	}
	thawed := l.thawed
	l.mu.Unlock()
	if thawed != nil {
		<-thawed
	}
}

func (l *link) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	l.pass(nil)
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return linkedConn{conn, l}, nil
}

type linkedConn struct {
	net.Conn
	link *link
}

func (c linkedConn) Write(b []byte) (int, error) {
	c.link.pass(b)
	return c.Conn.Write(b)
}

func (c linkedConn) Close() error {
	c.link.pass(nil)
	return c.Conn.Close()
}

// runsStatement reports whether the messages of a client of Postgres run a statement. Connecting, pinging and preparing
// change no lock, and depend on the age of the connection, so counting them would shift the other round trips.
func runsStatement(sent []byte) bool {
	const header = 5                          // the type, and the length without the type
	for len(sent) >= header && sent[0] != 0 { // the messages that begin a connection have no type
		if sent[0] == 'E' || sent[0] == 'Q' && !bytes.HasPrefix(sent[header:], []byte("-- ping")) {
			return true
		}
		sent = sent[min(len(sent), 1+int(binary.BigEndian.Uint32(sent[1:]))):]
	}
	return false
}

// isRequestToMongo leaves out the commands of the driver's monitor, of the change stream and of the heartbeat, which
// come at any time.
func isRequestToMongo(sent []byte) bool {
	for _, text := range []string{"hello\x00", "isMaster\x00", "getMore\x00", "$changeStream", "_coordination\x00"} {
		if bytes.Contains(sent, []byte(text)) {
			return false
		}
	}
	return true
}
