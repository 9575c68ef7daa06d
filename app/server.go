package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/runner"
)

const (
	headerTimeout = 10 * time.Second      // for a server that has none
	lastMoment    = time.Second           // how long handlers have to return after their contexts have ended
	handlersPoll  = 10 * time.Millisecond // how often they are counted meanwhile

)

// healthPaths are the usual paths of probes.
var healthPaths = []string{"/healthz", "/readyz", "/livez"}

// A server is an HTTP server of the user.
type server struct {
	*http.Server
	isAdmin  bool
	listener net.Listener // once Run has opened it
}

func (s server) address() string { return s.listener.Addr().String() }

func (s server) hasTLS() bool {
	c := s.TLSConfig
	return c != nil && (len(c.Certificates) > 0 || c.GetCertificate != nil || c.GetConfigForClient != nil)
}

// check refuses a server that would serve plain HTTP although its user has set up TLS, perhaps to require certificates of clients.
func (s server) check() error {
	if s.TLSConfig != nil && !s.hasTLS() {
		return &countersign.MalformedError{
			Field:  "TLSConfig of the HTTP server",
			Reason: "has no certificate: add the result of tls.LoadX509KeyPair to its Certificates, or leave it nil for plain HTTP",
		}
	}
	return nil
}

// accept serves connections until the server is closed or fails.
func (s server) accept() error {
	defer func() { _ = s.listener.Close() }() // ServeTLS leaves it open after an error in its configuration
	if s.hasTLS() {
		return s.ServeTLS(s.listener, "", "")
	}
	return s.Serve(s.listener)
}

func addressesOf(servers []server) []string {
	addresses := make([]string, len(servers))
	for i, s := range servers {
		addresses[i] = s.address()
	}
	return addresses
}

// listen opens the ports of all servers, or of none. It comes before all work, so a process that can't listen has claimed nothing.
func (s *Service) listen(ctx context.Context) ([]server, error) {
	var listening []server
	for _, next := range s.servers {
		address := cmp.Or(next.Addr, ":http")
		if next.hasTLS() {
			address = cmp.Or(next.Addr, ":https")
		}
		var err error
		next.listener, err = new(net.ListenConfig).Listen(context.WithoutCancel(ctx), "tcp", address)
		if err != nil {
			for _, opened := range listening {
				_ = opened.listener.Close() // it has accepted nothing
			}
			return nil, fmt.Errorf("app: %w: give each HTTP server of each process a free address, such as \":8080\"", err)
		}
		listening = append(listening, next)
	}
	return listening, nil
}

// serve runs a server until ctx ends, and then shuts it down.
func (s *Service) serve(ctx context.Context, srv server) error {
	requests, endRequests := context.WithCancel(context.WithoutCancel(ctx))
	defer endRequests()
	running := s.adopt(requests, srv)
	closeUnusedAtShutdown(srv.Server)

	var accepting sync.WaitGroup
	defer accepting.Wait()
	accepting.Go(func() {
		if err := srv.accept(); !errors.Is(err, http.ErrServerClosed) {
			s.failure.set(fmt.Errorf("app: the HTTP server on %s has failed: %w", srv.address(), err))
		}
	})
	<-ctx.Done() // also after a failure, so that the requests that it has accepted end in their stage

	draining, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.options.StopTimeout)
	defer cancel()
	isDrained := !errors.Is(srv.Shutdown(draining), context.DeadlineExceeded)
	if cutOff := running.Load(); !isDrained && cutOff > 0 {
		s.warnings().WarnContext(ctx, "app: requests have outlasted Options.StopTimeout, and are cancelled", "requests", cutOff)
	}
	endRequests()
	_ = srv.Close() // its only error is that of the listener, which is closed already

	// Shutdown does not wait for handlers that have hijacked their connections, such as those of WebSockets. They get their
	// moment too, but they can't be expected to watch the request's context.
	if haveReturned := awaitHandlers(requests, running); !haveReturned && !isDrained {
		return &OverrunError{Part: partHandler, Waited: s.options.StopTimeout + lastMoment}
	}
	return nil
}

// adopt prepares a user's server, and returns the number of its handlers that are running. Their contexts end with requests.
func (s *Service) adopt(requests context.Context, srv server) *atomic.Int64 {
	if srv.ReadHeaderTimeout == 0 && srv.ReadTimeout == 0 {
		srv.ReadHeaderTimeout = headerTimeout
	}

	usersBase := srv.BaseContext
	srv.BaseContext = func(listener net.Listener) context.Context {
		if usersBase == nil {
			return requests
		}
		base, cancel := context.WithCancel(usersBase(listener))
		context.AfterFunc(requests, cancel)
		return base
	}

	handler := srv.Handler
	if handler == nil {
		handler = http.DefaultServeMux
	}
	if !srv.isAdmin && !s.options.Role.servesAPI() {
		handler = s.onlyProbes(handler)
	}
	running := new(atomic.Int64)
	srv.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		running.Add(1)
		defer running.Add(-1)
		handler.ServeHTTP(w, r)
	})
	return running
}

// awaitHandlers reports whether all handlers have returned within lastMoment.
func awaitHandlers(ctx context.Context, running *atomic.Int64) bool {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastMoment)
	defer cancel()
	for running.Load() > 0 {
		if err := runner.Sleep(ctx, handlersPoll); err != nil {
			return running.Load() == 0
		}
	}
	return true
}

// onlyProbes returns the handler of an API's server in the role Worker. Only a ServeMux can say where a request would go without
// serving it, so there are fixed paths for other routers.
func (s *Service) onlyProbes(api http.Handler) http.Handler {
	mux, isMux := api.(*http.ServeMux)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var route http.Handler
		if isMux {
			route, _ = mux.Handler(r)
		}
		_, isProbe := route.(probe)
		switch {
		case isProbe:
			route.ServeHTTP(w, r)
		case slices.Contains(healthPaths, r.URL.Path):
			s.Health().ServeHTTP(w, r)
		default:
			http.Error(w, "this process has the role worker, and answers only probes such as /healthz", http.StatusServiceUnavailable)
		}
	})
}

// LimitRequests returns a handler that lets at most limit requests into next at a time. It answers the others at once,
// with the status 503 and a Retry-After of one second. Without a limit, clients that retry can keep a service
// overloaded long after a burst.
//
// Keep health probes and long streams outside the limit, and give the server a ReadTimeout, because a slow client holds
// a slot. docs/run/scaling.md says how to choose the limit.
//
// LimitRequests panics with a [*countersign.MalformedError] if limit is below 1 or next is nil, so that the program
// does not start.
func LimitRequests(limit int, next http.Handler) http.Handler {
	if limit < 1 {
		reason := fmt.Sprintf("is %d: allow at least one request", limit)
		panic(&countersign.MalformedError{Field: "limit of app.LimitRequests", Reason: reason})
	}
	if next == nil {
		panic(&countersign.MalformedError{Field: "handler of app.LimitRequests", Reason: "is nil"})
	}
	slots := make(chan struct{}, limit)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
			next.ServeHTTP(w, r)
		default:
			w.Header().Set("Retry-After", "1")
			http.Error(w, "the service is busy", http.StatusServiceUnavailable)
		}
	})
}

// closeUnusedAtShutdown makes a server close the connections that have not begun a request, as browsers and connection pools leave
// them. Shutdown would wait five seconds for them, although it serves no new request.
func closeUnusedAtShutdown(server *http.Server) {
	var mu sync.Mutex
	unused := map[net.Conn]bool{}
	usersHook := server.ConnState
	server.ConnState = func(conn net.Conn, state http.ConnState) {
		mu.Lock()
		if state == http.StateNew {
			unused[conn] = true
		} else {
			delete(unused, conn)
		}
		mu.Unlock()
		if usersHook != nil {
			usersHook(conn, state)
		}
	}
	server.RegisterOnShutdown(func() {
		mu.Lock()
		closing := slices.Collect(maps.Keys(unused))
		mu.Unlock()
		for _, conn := range closing {
			_ = conn.Close() // nothing was sent on it
		}
	})
}
