//go:build unix

package faults

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"path"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A call is what a worker asks of a server.
type call string

const (
	capabilities call = "ReadCapabilities"
	attend       call = "Attend"
	claim        call = "ClaimOccurrences"
	listLeases   call = "ListLeases"
	renew        call = "RenewOccurrenceLease"
	complete     call = "CompleteOccurrence" // also CompleteOccurrences
	fail         call = "FailOccurrence"
	release      call = "ReleaseOccurrence"
)

func callOf(r *http.Request) call {
	name := call(path.Base(r.URL.Path))
	if name == complete+"s" {
		return complete
	}
	return name
}

// A mishap is what the proxy does to a call. It has one of its fields.
type mishap struct {
	losesReply bool          // the server finishes the call, and the caller's connection or stream breaks
	delay      time.Duration // of the reply, unless the caller gives up first
	until      chan struct{} // the reply waits until this is closed, or the caller gives up
	status     int           // the proxy answers with a page of HTML, and no server gets the call
}

// A trap does a mishap to the next call of a kind. The reply to a claim only springs it if it has a job.
type trap struct {
	mishap
	call      call
	isLasting bool // it catches all later calls too

	hasSprung atomic.Bool
	isOver    atomic.Bool // the caller has got the reply, or will never get it
}

// A proxy stands between one worker and the servers, and speaks the worker's version of HTTP to both.
type proxy struct {
	front      *httptest.Server
	network    *network
	transports map[int]*http.Transport // by the major version of HTTP

	mu       sync.Mutex
	server   string // the address for new calls
	traps    []*trap
	open     map[*http.Request]context.CancelFunc // ends the server's side of a call
	answered map[call]int                         // the replies of a server that it has passed on
	versions map[int]bool                         // of HTTP, that the worker has spoken
}

var errLost = errors.New("the reply is lost")

func startProxy(server string) *proxy {
	var cleartextHTTP2, both http.Protocols
	cleartextHTTP2.SetUnencryptedHTTP2(true)
	both.SetUnencryptedHTTP2(true)
	both.SetHTTP1(true)
	p := &proxy{
		transports: map[int]*http.Transport{1: {DisableKeepAlives: true}, 2: {Protocols: &cleartextHTTP2}},
		server:     server,
		open:       map[*http.Request]context.CancelFunc{},
		answered:   map[call]int{},
		versions:   map[int]bool{},
	}
	p.front = httptest.NewUnstartedServer(p)
	p.network = &network{Listener: p.front.Listener}
	p.front.Listener = p.network
	p.front.Config.Protocols = &both
	p.front.Config.ErrorLog = quiet
	p.front.Start()
	return p
}

var quiet = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)

func (p *proxy) stop() {
	p.network.closeAll()
	p.front.Close()
	for _, transport := range p.transports {
		transport.CloseIdleConnections()
	}
}

func (p *proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	// Otherwise the first flush of a reply can close the body while the transport still reads it, which ends the call.
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	ctx, cut := context.WithCancel(r.Context())
	defer cut()
	server := p.enter(r, cut)
	defer p.leave(r)

	if t := p.spring(callOf(r), func(m mishap) bool { return m.status != 0 }); t != nil {
		defer t.isOver.Store(true)
		w.Header().Set("Content-Type", "text/html")
		w.WriteHeader(t.status)
		_, _ = io.WriteString(w, "<html><body><h1>"+http.StatusText(t.status)+"</h1></body></html>\n")
		return
	}
	forward := httputil.ReverseProxy{
		Transport:     p.transports[r.ProtoMajor],
		FlushInterval: -1,
		ErrorLog:      quiet,
		Rewrite: func(request *httputil.ProxyRequest) {
			request.Out.URL.Scheme = "http"
			request.Out.URL.Host = server
		},
		ModifyResponse: func(reply *http.Response) error { return p.passOn(ctx, callOf(r), reply) },
		ErrorHandler:   func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) },
	}
	forward.ServeHTTP(w, r.WithContext(ctx))
}

func (p *proxy) enter(r *http.Request, cut context.CancelFunc) (server string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.open[r] = cut
	p.versions[r.ProtoMajor] = true
	return p.server
}

func (p *proxy) leave(r *http.Request) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.open, r)
}

// passOn returns when the caller may get a reply. The server has then finished the call, or has sent a stream's first message.
func (p *proxy) passOn(ctx context.Context, c call, reply *http.Response) error {
	hasJob := false
	if c == claim {
		body, err := io.ReadAll(reply.Body)
		if err != nil {
			return err
		}
		_ = reply.Body.Close()
		reply.Body = io.NopCloser(bytes.NewReader(body))
		hasJob = bytes.Contains(body, []byte(jobKind))
	}
	if t := p.spring(c, func(m mishap) bool { return m.status == 0 && (c != claim || hasJob) }); t != nil {
		defer t.isOver.Store(true)
		if err := t.holdBack(ctx); err != nil {
			return err
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.answered[c]++
	return nil
}

// holdBack returns an error if the caller is not to get the reply.
func (m mishap) holdBack(ctx context.Context) error {
	if m.losesReply {
		return errLost
	}
	var due <-chan time.Time
	if m.delay > 0 {
		due = time.After(m.delay)
	}
	select {
	case <-due:
	case <-m.until:
	case <-ctx.Done():
	}
	return ctx.Err()
}

// spring returns the first trap for a call whose mishap fits, or nil.
func (p *proxy) spring(c call, fits func(mishap) bool) *trap {
	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.IndexFunc(p.traps, func(t *trap) bool { return t.call == c && fits(t.mishap) && (t.isLasting || !t.hasSprung.Load()) })
	if i < 0 {
		return nil
	}
	p.traps[i].hasSprung.Store(true)
	return p.traps[i]
}

func (p *proxy) set(t *trap) *trap {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.traps = append(p.traps, t)
	return t
}

// catch does a mishap to the next call of a kind.
func (p *proxy) catch(c call, m mishap) *trap { return p.set(&trap{call: c, mishap: m}) }

// route sends new calls to another server.
func (p *proxy) route(server string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.server = server
}

// cut breaks the open calls of these kinds, and returns how many there were. Both sides notice, unless the network is silent.
func (p *proxy) cut(calls ...call) (count int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for r, cut := range p.open {
		if slices.Contains(calls, callOf(r)) {
			cut()
			count++
		}
	}
	return count
}

func (p *proxy) isOpen(c call) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for r := range p.open {
		if callOf(r) == c {
			return true
		}
	}
	return false
}

func (p *proxy) countAnswers(c call) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.answered[c]
}

func (p *proxy) hasSpoken(version int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.versions[version]
}
