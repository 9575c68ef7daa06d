package client

import (
	"cmp"
	"context"
	"maps"
	"net"
	"net/http"
	"net/http/httptrace"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"connectrpc.com/connect/v2"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/remote/internal/wire"
)

const (
	idleConnections = 1_000            // one for each handler of the largest worker
	idleTimeout     = 50 * time.Second // balancers usually close an idle connection after a minute, and a request can cross that
	connectTimeout  = 10 * time.Second // a dial and a handshake go on after their request has ended
	pingAfter       = 10 * time.Second // of silence on an HTTP/2 connection
	pingTimeout     = 5 * time.Second
	streamTeardown  = 100 * time.Millisecond
)

// A sender sends the HTTP requests of calls. It implements connecthttp.HTTPClient.
type sender struct {
	client        atomic.Pointer[http.Client]
	template      *http.Transport // the client has a clone of it; nil if the user has given another kind of RoundTripper
	authorization string
	header        http.Header // is added to each request
	isSingleUse   bool        // no connection has a second request
}

// newSender returns a sender with the settings of a user's client, except for those that would break polls, streams or guarantees.
func newSender(given *http.Client, token, scheme string, isGRPC bool) *sender {
	s := &sender{}
	if token != "" {
		s.authorization = "Bearer " + token
	}
	client := &http.Client{Transport: given.Transport, Jar: given.Jar}
	// A redirect would repeat the request, and a RoundTripper would add its token for any host.
	client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	if client.Transport == nil {
		client.Transport = http.DefaultTransport
	}
	if transport, ok := client.Transport.(*http.Transport); ok {
		s.template = tune(transport, scheme, isGRPC)
		client.Transport = s.template.Clone()
	}
	s.client.Store(client)
	return s
}

// tune returns a copy of a transport that suits a worker.
func tune(given *http.Transport, scheme string, isGRPC bool) *http.Transport {
	t := cmp.Or(given, &http.Transport{}).Clone()
	t.MaxIdleConns = 0
	t.MaxIdleConnsPerHost = max(t.MaxIdleConnsPerHost, idleConnections)
	t.MaxConnsPerHost = 0       // renewals must not wait for the connection of a poll
	t.ResponseHeaderTimeout = 0 // a poll has no headers until it ends
	t.IdleConnTimeout = min(cmp.Or(t.IdleConnTimeout, idleTimeout), idleTimeout)
	t.TLSHandshakeTimeout = cmp.Or(t.TLSHandshakeTimeout, connectTimeout)

	offersHTTP2 := t.TLSClientConfig != nil && slices.Contains(t.TLSClientConfig.NextProtos, "h2")
	t.ForceAttemptHTTP2 = t.ForceAttemptHTTP2 || offersHTTP2 // a clone can offer it in the handshake, and then not speak it
	if t.DialContext == nil && t.Dial == nil {               //nolint:staticcheck // a user's Dial must stay in force
		t.DialContext = (&net.Dialer{Timeout: connectTimeout}).DialContext
	}

	t.HTTP2 = cmp.Or(t.HTTP2, &http.HTTP2Config{})
	t.HTTP2.SendPingTimeout = cmp.Or(t.HTTP2.SendPingTimeout, pingAfter) // or all calls would stay on a dead connection
	t.HTTP2.PingTimeout = cmp.Or(t.HTTP2.PingTimeout, pingTimeout)
	if isGRPC {
		t.Protocols = &http.Protocols{}
		t.Protocols.SetHTTP2(true)
		t.Protocols.SetUnencryptedHTTP2(scheme == "http")
	}
	return t
}

// Do sends the request of an [exchange].
func (s *sender) Do(r *http.Request) (*http.Response, error) {
	e := exchangeOf(r.Context())
	e.isEncoded.Store(true)
	maps.Copy(r.Header, s.header.Clone())
	if s.authorization != "" {
		r.Header.Set("Authorization", s.authorization)
	}
	if e.traceparent != "" {
		r.Header.Set("Traceparent", e.traceparent)
	}
	if e.tracestate != "" {
		r.Header.Set("Tracestate", e.tracestate)
	}
	if e.tenantHash != "" {
		r.Header.Set(wire.TenantHashHeader, e.tenantHash)
	}
	r.Header.Set("Accept-Encoding", "identity") // a proxy that compresses a stream holds its messages back
	r.Close = s.isSingleUse
	if e.isUnrepeatable {
		r.GetBody = nil // without it, net/http can't send the request again
	}
	client := s.client.Load()
	e.client.Store(client)
	response, err := client.Do(r)
	if err == nil {
		e.noteResponse(response)
	}
	return response, err
}

// closeOwnIdle closes the idle connections, unless the user's other requests share them.
func (s *sender) closeOwnIdle() {
	if s.template == nil {
		return
	}
	client := s.client.Load()
	client.CloseIdleConnections()
	// HTTP/2 removes a cancelled stream in the background, and only then is its connection idle.
	timer.AfterFunc(streamTeardown, client.CloseIdleConnections)
}

// distrustConnections lets later requests use new connections. To close the idle ones is not enough, because on HTTP/2 a new request
// would join one that waits in vain.
func (s *sender) distrustConnections() {
	old := s.client.Load()
	if s.template != nil {
		fresh := *old
		fresh.Transport = s.template.Clone()
		old = s.client.Swap(&fresh)
	}
	old.CloseIdleConnections()
}

// An exchange is one HTTP request with its response. It tells how far a failed call has come. The generated code stands between a
// call and the [sender], so the exchange travels in the context.
type exchange struct {
	isForCapabilities       bool
	isForAttendance         bool
	isForRecovery           bool
	isUnrepeatable          bool
	traceparent, tracestate string
	tenantHash              string

	began time.Time
	trace httptrace.ClientTrace

	client         atomic.Pointer[http.Client] // that has sent it, or nil
	isEncoded      atomic.Bool
	isConnecting   atomic.Bool  // stays false if a RoundTripper does not use net/http
	connectedAfter atomic.Int64 // 1 + the nanoseconds from began to the first connection; 0 without one
	strayStatus    atomic.Int32 // of a response that looks as if the URL were wrong; else 0
}

type exchangeKey struct{}

func exchangeOf(ctx context.Context) *exchange {
	e, _ := ctx.Value(exchangeKey{}).(*exchange)
	return e
}

// begin returns the context for the request.
func (e *exchange) begin(ctx context.Context) context.Context {
	e.began = time.Now()
	ctx, _ = connect.NewClientContext(ctx) // the headers of a user's own call must not become ours
	e.trace.GetConn = func(string) { e.isConnecting.Store(true) }
	e.trace.GotConn = func(httptrace.GotConnInfo) { e.connectedAfter.CompareAndSwap(0, 1+int64(time.Since(e.began))) }
	return httptrace.WithClientTrace(context.WithValue(ctx, exchangeKey{}, e), &e.trace)
}

// sentAt returns a time before which no server had the request.
func (e *exchange) sentAt() time.Time {
	return e.began.Add(time.Duration(max(e.connectedAfter.Load()-1, 0)))
}

// isUnsent reports whether it is certain that no server has got the request.
func (e *exchange) isUnsent() bool {
	hasFailedToConnect := e.isConnecting.Load() && e.connectedAfter.Load() == 0
	return hasFailedToConnect || !e.isEncoded.Load()
}

func (e *exchange) noteResponse(r *http.Response) {
	isPassing := r.StatusCode >= http.StatusInternalServerError || r.StatusCode == http.StatusRequestTimeout || r.StatusCode == http.StatusTooManyRequests
	isOfProtocol := r.StatusCode == http.StatusOK && strings.HasPrefix(r.Header.Get("Content-Type"), "application/")
	if !isPassing && !isOfProtocol {
		e.strayStatus.Store(int32(r.StatusCode))
	}
}
