//go:build unix

package chaos

import (
	"errors"
	"io"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"path"
	"sync"
)

var errLost = errors.New("the reply is lost")

// A balancer sends each call to one of two servers, at random. It can lose replies.
type balancer struct {
	front      *httptest.Server
	transports map[int]*http.Transport // by the major version of HTTP

	mu        sync.Mutex
	random    *rand.Rand
	servers   [2]string      // their addresses; empty while one is down
	loseOneIn int            // of the replies; 0 loses none
	lost      map[string]int // replies, by method
	replies   [2]int         // by server
}

func startBalancer(seed uint64) *balancer {
	var cleartextHTTP2, both http.Protocols
	cleartextHTTP2.SetUnencryptedHTTP2(true)
	both.SetUnencryptedHTTP2(true)
	both.SetHTTP1(true)
	b := &balancer{
		transports: map[int]*http.Transport{1: {MaxIdleConnsPerHost: 100}, 2: {Protocols: &cleartextHTTP2}},
		random:     rand.New(rand.NewPCG(seed, 1)),
		lost:       map[string]int{},
	}
	b.front = httptest.NewUnstartedServer(b)
	b.front.Config.Protocols = &both
	b.front.Start()
	return b
}

func (b *balancer) url() string { return b.front.URL }

func (b *balancer) stop() {
	b.front.CloseClientConnections()
	b.front.Close()
	for _, transport := range b.transports {
		transport.CloseIdleConnections()
	}
}

func (b *balancer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	method := path.Base(r.URL.Path)
	route := b.choose(method)
	proxy := httputil.ReverseProxy{
		Transport:     b.transports[r.ProtoMajor],
		FlushInterval: -1,
		ErrorLog:      slog.NewLogLogger(slog.DiscardHandler, slog.LevelError),
		Rewrite: func(p *httputil.ProxyRequest) {
			p.Out.URL.Scheme = "http"
			p.Out.URL.Host = route.address
		},
		ModifyResponse: func(reply *http.Response) error {
			if route.isLost {
				_, _ = io.Copy(io.Discard, reply.Body) // so the server has finished
			}
			return b.noteReply(route, method)
		},
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, _ error) {
			if route.status == 0 {
				panic(http.ErrAbortHandler)
			}
			w.WriteHeader(route.status)
		},
	}
	proxy.ServeHTTP(w, r)
}

// A route says what becomes of one call.
type route struct {
	server  int
	address string
	isLost  bool
	status  int // what the caller gets instead of a reply; 0 breaks the call off
}

func (b *balancer) choose(method string) route {
	b.mu.Lock()
	defer b.mu.Unlock()
	server := b.random.IntN(len(b.servers))
	if b.servers[server] == "" {
		server = 1 - server
	}
	statuses := []int{0, 0, http.StatusBadGateway, http.StatusServiceUnavailable}
	return route{
		server:  server,
		address: b.servers[server],
		isLost:  method != "Attend" && b.loseOneIn > 0 && b.random.IntN(b.loseOneIn) == 0,
		status:  statuses[b.random.IntN(len(statuses))],
	}
}

func (b *balancer) noteReply(r route, method string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.replies[r.server]++
	if r.isLost {
		b.lost[method]++
		return errLost
	}
	return nil
}

func (b *balancer) setServer(i int, address string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.servers[i] = address
}

func (b *balancer) loseReplies(oneIn int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.loseOneIn = oneIn
}

func (b *balancer) counts() (lost map[string]int, replies [2]int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return maps.Clone(b.lost), b.replies
}
