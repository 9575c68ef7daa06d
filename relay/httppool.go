package relay

import (
	"context"
	"net/http"
	"sync"
)

const (
	pooledHosts    = 4 // how many receivers can each have an idle connection for every place of a relay
	maxIdlePerHost = 10_000
)

// An httpPool has the connections of one [Relay.Run]. [http.DefaultTransport] keeps only two idle ones
// for a host, so a relay would close nearly all of them between two claims.
//
// The pool travels in the context. So it also reaches an [HTTPPublisher] that is wrapped, or made for one call.
type httpPool struct {
	size int // idle connections for each host

	mu       sync.Mutex
	original *http.Transport // the default transport at the first request; nil before
	enlarged *http.Transport // its clone
}

type httpPoolKey struct{}

// withHTTPPool returns a context with a pool for so many concurrent requests.
func withHTTPPool(ctx context.Context, concurrency int) (_ context.Context, closePool func()) {
	pool := &httpPool{size: min(concurrency, maxIdlePerHost)}
	return context.WithValue(ctx, httpPoolKey{}, pool), pool.closeIdle
}

// defaultTransport returns the transport for a client that has none. If the program has wrapped the
// default transport or has sized its pool, that choice stays.
func defaultTransport(req *http.Request) http.RoundTripper {
	pool, inRelay := req.Context().Value(httpPoolKey{}).(*httpPool)
	original, isPlain := http.DefaultTransport.(*http.Transport)
	isHTTP := req.URL.Scheme == "http" || req.URL.Scheme == "https" // a clone lacks registered protocols
	if !inRelay || !isPlain || !isHTTP || original.MaxIdleConnsPerHost != 0 {
		return http.DefaultTransport
	}
	return pool.transport(original)
}

func (p *httpPool) transport(original *http.Transport) *http.Transport {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.original == nil {
		p.original = original
		p.enlarged = original.Clone()
		p.enlarged.MaxIdleConnsPerHost = p.size
		if original.MaxIdleConns != 0 { // 0 is no limit
			p.enlarged.MaxIdleConns = max(original.MaxIdleConns, pooledHosts*p.size)
		}
	}
	if p.original != original { // the program has replaced it since
		return original
	}
	return p.enlarged
}

func (p *httpPool) closeIdle() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.enlarged != nil {
		p.enlarged.CloseIdleConnections()
	}
}
