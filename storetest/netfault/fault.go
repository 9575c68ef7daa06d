package netfault

import (
	"bytes"
	"context"
	"slices"
	"time"
)

// Direction is the direction in which data flows.
type Direction string

// The directions.
const (
	ToServer Direction = "to server"
	ToClient Direction = "to client"
)

// longestPattern is the length in bytes up to which a pattern is found even if it is
// split between two reads. A longer pattern is found only within one read.
const longestPattern = 1 << 10

// A Fault waits for matching data on any connection and then strikes once. It is safe
// for concurrent use.
type Fault struct {
	proxy  *Proxy
	struck chan struct{}

	direction Direction
	pattern   []byte // nil means that left counts bytes
	left      int64  // bytes that may still pass; with a pattern, messages on the link on
	on        *link  // the link with the pattern, if left counts messages
	then      action

	met *link // on which it strikes; nil until it has met matching data
}

// action is what happens after the bytes that a fault lets pass.
type action int

const (
	cut         action = iota // both connections are closed
	loseMessage               // the server gets nothing more; the client is cut when the server has finished
	loseReply                 // the server gets the message; its reply is dropped
)

// Struck returns a channel that is closed when the fault has struck.
func (f *Fault) Struck() <-chan struct{} { return f.struck }

// Disarm removes the fault and reports whether it was still waiting. It returns false if
// the fault has met matching data, even if [Fault.Struck] is not closed yet.
//
// If the fault has struck a message without a reply, the client may not have noticed. So Disarm
// waits up to two seconds until that connection is cut, and the fault can't hit a later request.
func (f *Fault) Disarm() bool {
	f.proxy.mu.Lock()
	armed := len(f.proxy.faults)
	f.proxy.faults = slices.DeleteFunc(f.proxy.faults, func(g *Fault) bool { return g == f })
	wasWaiting := len(f.proxy.faults) < armed
	met := f.met
	f.proxy.mu.Unlock()
	if met != nil {
		f.awaitCut(met)
	}
	return wasWaiting
}

// awaitCut stops the wait for a reply, and waits for the end of the link.
func (f *Fault) awaitCut(l *link) {
	ended, cancel := context.WithTimeout(l.ctx, replyTimeout)
	defer cancel()
	select {
	case <-f.struck:
		_ = l.client.SetReadDeadline(time.Now())
	case <-ended.Done():
	}
	<-ended.Done()
}

func (p *Proxy) arm(f *Fault) *Fault {
	f.proxy, f.struck = p, make(chan struct{})
	p.mu.Lock()
	defer p.mu.Unlock()
	p.faults = append(p.faults, f)
	return f
}

// CutAfter lets n more bytes pass in a direction, counted over all connections. Then it
// cuts the connection that carried the last of them. If n is 0 or less, it cuts the
// first connection that has data in this direction.
func (p *Proxy) CutAfter(d Direction, n int64) *Fault {
	return p.arm(&Fault{direction: d, left: max(n, 0), then: cut})
}

// LoseMessage loses the first message from a client that contains the pattern, before it
// reaches the server. The server gets the data before the pattern and then the end of
// the connection. The client is cut only after the server has closed its side. So the
// client can repeat the request at once without meeting locks of its old connection.
//
// The pattern must match the bytes that the driver writes: pgx sends "commit", MongoDB's
// driver "commitTransaction". The slice is copied. An empty pattern matches any message.
func (p *Proxy) LoseMessage(pattern []byte) *Fault {
	return p.arm(&Fault{direction: ToServer, pattern: append([]byte{}, pattern...), then: loseMessage})
}

// LoseReply loses the reply to the first message from a client that contains the
// pattern. The server gets the message and executes it, the reply is dropped, and then
// the client is cut. [Fault.Struck] means that the message was sent to the server. When
// the client sees the end of its connection, the server has finished.
//
// Some messages have no reply, such as MySQL's COM_STMT_CLOSE. So the server also gets the end
// of the connection in place of the client's next message, or after two seconds.
//
// The pattern works as in [Proxy.LoseMessage].
func (p *Proxy) LoseReply(pattern []byte) *Fault {
	return p.arm(&Fault{direction: ToServer, pattern: append([]byte{}, pattern...), then: loseReply})
}

// LoseMessageAfter is like [Proxy.LoseMessage], but loses the n-th message after the one
// with the pattern, on the same connection. With n = 0 it loses the message with the
// pattern. The proxy counts each read as one message. So the client should send a
// message in one write. Messages without a reply can count as one with the next.
func (p *Proxy) LoseMessageAfter(pattern []byte, n int) *Fault {
	return p.arm(&Fault{direction: ToServer, pattern: append([]byte{}, pattern...), left: int64(n), then: loseMessage})
}

// LoseReplyAfter is like [Proxy.LoseReply], for the message that
// [Proxy.LoseMessageAfter] would lose.
func (p *Proxy) LoseReplyAfter(pattern []byte, n int) *Fault {
	return p.arm(&Fault{direction: ToServer, pattern: append([]byte{}, pattern...), left: int64(n), then: loseReply})
}

// A strike says how many bytes of a chunk pass, and which fault then strikes, if any.
type strike struct {
	passes int
	fault  *Fault
	then   action
}

// match returns the first armed fault that the chunk triggers, and disarms it.
func (p *Proxy) match(l *link, d Direction, before, chunk []byte) strike {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, f := range p.faults {
		if f.direction != d {
			continue
		}
		passes, strikes := f.meets(l, before, chunk)
		if !strikes {
			continue
		}
		p.faults = slices.Delete(p.faults, i, i+1)
		f.met = l
		return strike{passes: passes, fault: f, then: f.then}
	}
	return strike{passes: len(chunk)}
}

// meets reports whether the fault strikes at a chunk, and how much of it passes.
func (f *Fault) meets(l *link, before, chunk []byte) (passes int, strikes bool) {
	switch {
	case f.pattern == nil && f.left > int64(len(chunk)):
		f.left -= int64(len(chunk))
		return 0, false
	case f.pattern == nil:
		return int(f.left), true
	case f.on == nil:
		at, found := find(before, chunk, f.pattern)
		if found && f.left > 0 {
			f.on = l
		}
		return f.passing(at, chunk), found && f.left <= 0
	case f.on == l:
		f.left--
		return f.passing(0, chunk), f.left <= 0
	}
	return 0, false
}

// passing returns how many bytes of a chunk pass if the lost message begins at index at.
func (f *Fault) passing(at int, chunk []byte) int {
	if f.then == loseMessage {
		return at
	}
	return len(chunk)
}

// find returns the index in chunk at which the pattern begins, or 0 if it began in the
// data before. It does not find a pattern that had ended before the chunk.
func find(before, chunk, pattern []byte) (at int, found bool) {
	overlap := before[max(0, len(before)-max(0, len(pattern)-1)):]
	i := bytes.Index(append(slices.Clone(overlap), chunk...), pattern)
	return max(0, i-len(overlap)), i >= 0
}
