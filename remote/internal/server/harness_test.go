package server

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect/v2"
	"connectrpc.com/connect/v2/connecthttp"
	"connectrpc.com/connect/v2/connectproto"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/gen/countersignv1/countersignv1connect"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/trigger"
)

// The tests run a real http.Server on pipes in a synctest bubble. So they have their own clock, and fail if a goroutine is left.

var (
	home      = countersign.DefaultScope()
	neighbour = countersign.Scope{EventStore: "default", Namespace: "neighbour"}
	whole     = wholeOf("default")
)

// A protocol is how a test's client talks.
type protocol string

const (
	overJSON protocol = "JSON" // on HTTP/1.1
	overGRPC protocol = "gRPC" // on HTTP/2
)

// inBubbles runs a test once for each protocol.
func inBubbles(t *testing.T, test func(t *testing.T, p protocol)) {
	for _, p := range []protocol{overJSON, overGRPC} {
		t.Run(string(p), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, p) })
		})
	}
}

// pass lets time pass, and everything happen that is due by then.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// newStore returns a store with the trigger "mail".
func newStore(t *testing.T) *memory.Store {
	db := memory.New()
	t.Cleanup(func() { db.Close() })
	_, err := db.RegisterTriggers(t.Context(), trigger.RegisterTriggers{Triggers: []trigger.Trigger{{ID: "mail", Schema: []byte("true")}}})
	require.NoError(t, err)
	return db
}

// addJob records a job of the trigger "mail", and returns its id.
func addJob(t *testing.T, db occurrence.Queue, scope countersign.Scope, id string) string {
	return addRecord(t.Context(), t, db, scope, occurrence.Record{Trigger: "mail", IdempotencyID: id, Payload: []byte("{}")})
}

func addRecord(ctx context.Context, t *testing.T, db occurrence.Queue, scope countersign.Scope, r occurrence.Record) string {
	t.Helper()
	recorded, err := db.RecordOccurrences(ctx, occurrence.RecordOccurrences{Scope: scope, Records: []occurrence.Record{r}})
	require.NoError(t, err)
	require.NoError(t, recorded[0].Err)
	return recorded[0].ID
}

func readJob(t *testing.T, db occurrence.Queue, scope countersign.Scope, id string) occurrence.Occurrence {
	t.Helper()
	job, err := db.ReadOccurrence(t.Context(), occurrence.ReadOccurrence{Scope: scope, ID: id})
	require.NoError(t, err)
	return job
}

// jsonText returns a JSON string of this size.
func jsonText(size int) string { return `"` + strings.Repeat("x", size-2) + `"` }

// A site is a server with its http.Server.
type site struct {
	*Server
	t        *testing.T
	http     *http.Server
	listener *pipeListener
	journal  journal

	mu      sync.Mutex
	callers map[string]func() (Caller, error) // by token
}

// serve starts a site. The options can change it before.
func serve(t *testing.T, db Store, options ...func(*site)) *site {
	s := &site{t: t, callers: map[string]func() (Caller, error){}}
	s.Server = New(db, Options{Authenticate: s.lookUp, Logger: slog.New(slog.NewTextHandler(&s.journal, nil))})
	s.listener = &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
	s.http = &http.Server{Handler: s.Server, Protocols: new(http.Protocols), HTTP2: &http.HTTP2Config{MaxConcurrentStreams: 10_000}}
	s.http.Protocols.SetHTTP1(true)
	s.http.Protocols.SetUnencryptedHTTP2(true)
	for _, option := range options {
		option(s)
	}
	go s.http.Serve(s.listener) //nolint:errcheck // it ends with the test
	t.Cleanup(func() {
		s.http.Close()
		s.Close()
		pass(time.Second) // net/http closes a connection with unread data a little later
	})
	return s
}

func (s *site) lookUp(r *http.Request) (Caller, error) {
	s.mu.Lock()
	answer := s.callers[r.Header.Get("Authorization")]
	s.mu.Unlock()
	if answer == nil {
		return Caller{}, errors.New("no such token")
	}
	return answer()
}

// answer sets what Authenticate does for a token.
func (s *site) answer(token string, f func() (Caller, error)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.callers[token] = f
}

// grant makes a caller's name its token.
func (s *site) grant(c Caller) { s.answer(c.Name, func() (Caller, error) { return c, nil }) }

// A client has connections of its own.
type client struct {
	countersignv1connect.StoreClient
	t       *testing.T
	generic *connect.Client
	http    *http.Client
}

// as returns the client of a caller.
func (s *site) as(p protocol, c Caller) *client {
	s.grant(c)
	return s.dial(p, c.Name)
}

// admin returns the client of a caller who may do everything in the default event store.
func (s *site) admin(p protocol) *client {
	return s.as(p, Caller{Name: "admin", Scopes: []countersign.Scope{whole}, Rights: allRights})
}

// tenant returns the client of a caller who may do everything in one scope.
func (s *site) tenant(p protocol, scope countersign.Scope) *client {
	return s.as(p, Caller{Name: "tenant " + scope.Namespace + ".", Scopes: []countersign.Scope{scope}, Rights: allRights})
}

func (s *site) dial(p protocol, token string) *client {
	transport := &http.Transport{DialContext: s.listener.dial, Protocols: new(http.Protocols), DisableCompression: true}
	s.t.Cleanup(transport.CloseIdleConnections)
	options := []connecthttp.Option{connecthttp.WithReadMaxBytes(0), connecthttp.WithCompressors()}
	if p == overGRPC {
		transport.Protocols.SetUnencryptedHTTP2(true)
		options = append(options, connecthttp.WithGRPC())
	} else {
		transport.Protocols.SetHTTP1(true)
		options = append(options, connecthttp.WithProtoJSON())
	}
	c := &client{t: s.t, http: &http.Client{Transport: withToken{transport, token}}}
	c.generic = connect.NewClient(connecthttp.NewTransport(c.http, "http://server.test", options...))
	c.StoreClient = countersignv1connect.NewStoreClient(c.generic)
	return c
}

type withToken struct {
	next  http.RoundTripper
	token string
}

func (w withToken) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Set("Authorization", w.token)
	return w.next.RoundTrip(r)
}

// post sends JSON as curl does, with further headers as names and values.
func (c *client) post(method, body string, headers ...string) (*http.Response, string) {
	c.t.Helper()
	req, err := http.NewRequestWithContext(c.t.Context(), http.MethodPost, "http://server.test"+Path+method, strings.NewReader(body))
	require.NoError(c.t, err)
	req.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	res, err := c.http.Do(req)
	require.NoError(c.t, err)
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	require.NoError(c.t, err)
	return res, string(text)
}

// claimOne leases a job for ten minutes.
func (c *client) claimOne(scope countersign.Scope, worker string) *pb.Claimed {
	c.t.Helper()
	res, err := c.ClaimOccurrences(c.t.Context(), &pb.ClaimOccurrencesRequest{Scope: wire.EncodeScope(scope), Worker: worker, Lease: durationpb.New(10 * time.Minute)})
	require.NoError(c.t, err)
	require.Len(c.t, res.GetJobs(), 1)
	return res.GetJobs()[0]
}

// A feed has what has arrived of a call so far.
type feed[Message any] struct {
	stop context.CancelFunc

	mu       sync.Mutex
	messages []*Message
	err      error // io.EOF after a success
}

// follow reads the messages of a call in the background, and returns when nothing more happens.
func follow[Message any](t *testing.T, begin func(ctx context.Context) (receive func() (*Message, error))) *feed[Message] {
	ctx, stop := context.WithCancel(t.Context())
	f := &feed[Message]{stop: stop}
	go func() {
		defer stop()
		receive := begin(ctx)
		for {
			m, err := receive()
			f.mu.Lock()
			f.err = err
			if err == nil {
				f.messages = append(f.messages, m)
			}
			f.mu.Unlock()
			if err != nil {
				return
			}
		}
	}()
	synctest.Wait()
	return f
}

func (f *feed[Message]) all() []*Message {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.messages
}

// failure is nil while the call is open.
func (f *feed[Message]) failure() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.err
}

func failing[Message any](err error) func() (*Message, error) {
	return func() (*Message, error) { return nil, err }
}

func (c *client) attend(scope countersign.Scope, worker string) *feed[pb.AttendResponse] {
	return c.attendWith(&pb.AttendRequest{Scope: wire.EncodeScope(scope), Worker: worker})
}

func (c *client) attendWith(req *pb.AttendRequest) *feed[pb.AttendResponse] {
	return follow(c.t, func(ctx context.Context) func() (*pb.AttendResponse, error) {
		stream, err := c.Attend(ctx, req)
		if err != nil {
			return failing[pb.AttendResponse](err)
		}
		return stream.Receive
	})
}

func (c *client) observe(req *pb.ObserveOccurrencesRequest) *feed[pb.Snapshot] {
	return follow(c.t, func(ctx context.Context) func() (*pb.Snapshot, error) {
		stream, err := c.ObserveOccurrences(ctx, req)
		if err != nil {
			return failing[pb.Snapshot](err)
		}
		return stream.Receive
	})
}

// poll sends a claim that waits.
func (c *client) poll(worker string, wait time.Duration) *feed[pb.ClaimOccurrencesResponse] {
	return follow(c.t, func(ctx context.Context) func() (*pb.ClaimOccurrencesResponse, error) {
		res, err := c.ClaimOccurrences(ctx, &pb.ClaimOccurrencesRequest{Worker: worker, Wait: durationpb.New(wait)})
		return func() (*pb.ClaimOccurrencesResponse, error) {
			defer func() { err = io.EOF }()
			return res, err
		}
	})
}

// detailOf returns the Error among the details of err, or nil.
func detailOf(err error) *pb.Error {
	failure, _ := errors.AsType[*connect.Error](err)
	if failure == nil {
		return nil
	}
	for _, detail := range failure.Details() {
		if m, err := connectproto.UnmarshalErrorDetail(detail); err == nil {
			return m.(*pb.Error)
		}
	}
	return nil
}

// requireError checks the kind and the type of an error, as in "refused denied".
func requireError(t *testing.T, want string, err error) *pb.Error {
	t.Helper()
	detail := detailOf(err)
	require.Equal(t, want, strings.TrimSpace(detail.GetKind()+" "+detail.GetType()), "%v", err)
	return detail
}

type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (l *pipeListener) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	select {
	case l.conns <- server:
		return client, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

func (l *pipeListener) Addr() net.Addr { return &net.UnixAddr{Name: "pipe", Net: "pipe"} }

// A journal is a log that a test can read.
type journal struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (j *journal) Write(line []byte) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.text.Write(line)
}

func (j *journal) String() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.text.String()
}

// openCalls returns how many long calls the server counts.
func (s *site) openCalls() (n int) {
	s.streams.mu.Lock()
	defer s.streams.mu.Unlock()
	for _, count := range s.streams.open {
		n += count
	}
	return n
}
