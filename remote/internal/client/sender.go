package client

import (
	"cmp"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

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
