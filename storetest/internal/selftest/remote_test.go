package selftest

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"reflect"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A server commits the requests of clients, to test the wire cases. The client's own memory store does
// the work. Only two kinds of messages go over the network: one that announces a request, and one that
// asks for the commit.
type server struct {
	mu       sync.Mutex
	listener net.Listener
	conns    []net.Conn
	commits  []*commitPoint
}

// commitPoint is a commit that a client has requested or will request.
type commitPoint struct {
	mu      sync.Mutex
	reached bool // the server has received the commit
	void    bool // the connection ended before the commit arrived
}

func (s *server) start(t suite.T) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.listener != nil {
		return nil
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	s.listener = l
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			s.mu.Lock()
			s.conns = append(s.conns, c)
			s.mu.Unlock()
			go s.serve(c)
		}
	}()
	return nil
}

// cut ends all connections, like the end of the server's process.
func (s *server) cut() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.conns {
		_ = c.Close()
	}
	s.conns = nil
}

func (s *server) serve(c net.Conn) {
	defer func() { _ = c.Close() }()
	lines := bufio.NewScanner(c)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		if n, ok := strings.CutPrefix(lines.Text(), "commit "); ok {
			s.reach(n)
		}
		if _, err := fmt.Fprintln(c, "done"); err != nil {
			return
		}
	}
}

func (s *server) reach(number string) {
	n, err := strconv.Atoi(number)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil || n >= len(s.commits) {
		return // an incomplete message
	}
	p := s.commits[n]
	p.mu.Lock()
	defer p.mu.Unlock()
	p.reached = !p.void
}

// point returns a new commitPoint and its number, with which a client requests the commit.
func (s *server) point() (*commitPoint, int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := &commitPoint{}
	s.commits = append(s.commits, p)
	return p, len(s.commits) - 1
}

// give reports whether the server has received the commit. If not, the commit becomes void and can't
// arrive later.
func (p *commitPoint) give() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.void = !p.reached
	return p.reached
}

// A wireFault is a wrong reaction of a client to network faults.
type wireFault struct {
	surelyNot  bool // the reply to a commit is lost: "nothing was written"
	inTx       bool // and that only in transactions
	surely     bool // the commit can't be sent: "committed"
	blind      bool // it does not look at the context while it waits
	contextNot bool // the context ends during the commit: "nothing was written"
	mute       bool // after a lost reply it reports a conflict
	forgets    bool // a request inside a transaction was lost, and its body goes on: "committed"
	settles    bool // the results of a transaction are settled before its outcome is known
	elsewhere  bool // an unknown outcome is of another request
	isLate     bool // no fault: the pool takes a while to notice that an idle connection has ended
}

// client gives a broken store's handle the functions with which it reaches the server.
type client struct {
	server *server
	dial   func(ctx context.Context, network, address string) (net.Conn, error)
	fault  wireFault
}

// conversation is the connection of one transaction.
type conversation struct {
	net.Conn
	replies    *bufio.Scanner
	lost       bool // a request
	settlement countersign.Settlement
}

var (
	errNotSent   = &store.UnavailableError{Reason: "the connection was lost"} // the server can't have executed it
	errForgotten = errors.New("a request inside was lost, and nobody minds")
	errRollback  = errors.New("the server has no such commit")
)

func (c *conversation) say(format string, args ...any) error {
	if _, err := fmt.Fprintf(c, format+"\n", args...); err != nil || !c.replies.Scan() {
		return errNotSent
	}
	return nil
}

// idle opens a connection on which nothing is ever said, like those in a pool.
func (c *client) idle(ctx context.Context, t suite.T) error {
	conn, err := c.dial(ctx, "tcp", c.server.listener.Addr().String())
	if err != nil {
		return nil //nolint:nilerr // it tries again with the first request
	}
	t.Cleanup(func() { _ = conn.Close() })
	go func() {
		if c.fault.isLate {
			time.Sleep(300 * time.Millisecond)
		}
		_, _ = conn.Read(make([]byte, 1))
	}()
	return nil
}

// On a busy machine, the goroutine that watches an idle connection may not run until all requests are answered.
func TestKillThatIsNoticedLateCounts(t *testing.T) {
	caseNamed(t, "kill/acknowledged_requests_survive_the_server").Run(t, fault{wire: wireFault{isLate: true}}.harness())
}

// call runs a request in a transaction of its own.
func (c *client) call(ctx context.Context, b *broken, req any, next next) (any, error) {
	if _, ok := req.(eventlog.AwaitEvents); ok {
		return next(ctx, req)
	}
	var a model.Answer
	err := c.transact(ctx, b, req, func(ctx context.Context, tx *broken) error {
		a = session.Ask(ctx, session.HandleOf(tx), req)
		return a.Err
	})
	if err != nil {
		return nil, err
	}
	if one, ok := a.Value.(occurrence.Recorded); ok { // see model.RecordedAnswer
		return []occurrence.Recorded{one}, nil
	}
	return a.Value, nil
}

func (c *client) atomically(ctx context.Context, b *broken, body func(context.Context, store.Backend) error) error {
	return c.transact(ctx, b, model.Transaction{}, func(ctx context.Context, tx *broken) error { return body(ctx, tx) })
}

func (c *client) transact(ctx context.Context, b *broken, req any, body func(context.Context, *broken) error) error {
	if err := store.CheckContext(ctx); err != nil {
		return err
	}
	conn, err := c.dial(ctx, "tcp", c.server.listener.Addr().String())
	if err != nil {
		return errNotSent
	}
	defer func() { _ = conn.Close() }()
	conv := &conversation{Conn: conn, replies: bufio.NewScanner(conn)}
	if c.fault.settles {
		conv.settlement.Commit()
	}
	if !c.fault.blind {
		defer context.AfterFunc(ctx, func() { _ = conv.SetDeadline(time.Unix(1, 0)) })()
	}
	var word error
	err = b.handle.Atomically(context.WithoutCancel(ctx), func(inside context.Context, tx store.Backend) error {
		in := b.within(tx)
		in.fault = fault{call: conv.call}
		if err := body(inside, in); err != nil {
			return err
		}
		if conv.lost { // its body went on all the same
			word = errNotSent
			if c.fault.forgets {
				word = errForgotten
			}
			return errRollback
		}
		point, n := c.server.point()
		if conv.say("commit %d", n) != nil {
			word = c.lostCommit(ctx, req)
			if !point.give() {
				return errors.Join(word, errRollback)
			}
		}
		return nil
	})
	switch {
	case errors.Is(word, errForgotten):
		return nil
	case word != nil:
		return word
	case c.fault.surely && errors.Is(err, errRollback):
		return nil
	case errors.Is(err, errNotSent) && ctx.Err() != nil:
		return &store.NotTakenError{Err: countersign.ContextError(ctx)}
	case err == nil:
		conv.settlement.Commit()
	}
	return err
}

// call announces a request inside of a transaction to the server. Its result is settled when the
// client knows of the commit.
func (c *conversation) call(ctx context.Context, _ *broken, req any, next next) (any, error) {
	if err := c.say("request %q", deep.Text(req)); err != nil {
		c.lost = true
		return nil, err
	}
	v, err := next(ctx, req)
	if r := reflect.ValueOf(v); r.Kind() == reflect.Struct && r.FieldByName("Settlement").IsValid() && err == nil {
		changed := reflect.New(r.Type()).Elem()
		changed.Set(r)
		changed.FieldByName("Settlement").Set(reflect.ValueOf(&c.settlement))
		v = changed.Interface()
	}
	return v, err
}

// lostCommit returns the client's error for a commit whose reply was lost.
func (c *client) lostCommit(ctx context.Context, req any) error {
	_, inTx := req.(model.Transaction)
	if c.fault.contextNot { // a real server takes so long that the caller has given up by then
		select {
		case <-ctx.Done():
		case <-time.After(20 * time.Millisecond):
		}
	}
	switch {
	case c.fault.surely:
		return nil
	case c.fault.surelyNot && inTx == c.fault.inTx, c.fault.contextNot && ctx.Err() != nil:
		return errNotSent
	case c.fault.mute:
		return &durable.PositionConflictError{}
	}
	var elsewhere string
	if c.fault.elsewhere {
		elsewhere = " elsewhere"
	}
	lost := errors.New("its reply was lost")
	if op := model.QueueOps[reflect.TypeOf(req)]; op != "" {
		return &occurrence.UnknownOutcomeError{Op: op + elsewhere, Err: lost}
	}
	switch r := req.(type) {
	case durable.CreateOwner:
		return &durable.UnknownOutcomeError{Op: durable.OpCreateOwner, Owner: r.Owner + elsewhere, Err: lost}
	case durable.Commit:
		return &durable.UnknownOutcomeError{Op: durable.OpCommit, Owner: r.Owner + elsewhere, Err: lost}
	case durable.RecordReceipt:
		return &durable.UnknownOutcomeError{Op: durable.OpRecordReceipt, Owner: r.Owner + elsewhere, Err: lost}
	case eventlog.AppendEvents:
		r.Sequence.Name += elsewhere
		return &eventlog.UnknownOutcomeError{Op: eventlog.OpAppend, Sequence: r.Sequence, Err: lost}
	case receipt.AppendWithReceipt:
		key := r.Key()
		key.Occurrence += elsewhere
		return &receipt.UnknownOutcomeError{Key: key, Err: lost}
	}
	return &durable.UnknownOutcomeError{Op: durable.OpTransaction, Owner: elsewhere, Err: lost}
}
