package servers

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
)

// A control is an HTTP server with which tests control a server:
//
//	POST /restart   kills the server and starts it again on the same data and port;
//	                returns 204 when the server is ready
//	POST /another   starts another server of the same kind, for a test that kills
//	                servers and must not disturb other tests; returns 201 and two
//	                lines: the address of the new server and the URL of its control
//	POST /stop      stops a server that /another has started; returns 204
//	POST /admin     RabbitMQ only: runs rabbitmqctl with the values of the query
//	                parameter arg; returns 200 and its output
type control struct {
	url    string
	server *server
	start  func(context.Context) (*server, error)
	http   *http.Server
	done   chan struct{}

	mu     sync.Mutex
	others []*control
}

// serveControl starts a control for s. From now on close stops the server.
func serveControl(s *server, start func(context.Context) (*server, error)) (*control, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, errors.Join(err, s.stop())
	}
	// Do not use the requests' contexts: if a test does not wait for the answer, the
	// server must still come up.
	ctx, cancel := context.WithCancel(context.Background())
	c := &control{url: "http://" + l.Addr().String(), server: s, start: start, done: make(chan struct{})}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /restart", func(w http.ResponseWriter, _ *http.Request) {
		if err := s.restart(ctx); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.WriteHeader(http.StatusNoContent)
	})
	mux.HandleFunc("POST /stop", func(w http.ResponseWriter, _ *http.Request) {
		if err := s.stop(); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.WriteHeader(http.StatusNoContent)
	})
	mux.HandleFunc("POST /another", func(w http.ResponseWriter, _ *http.Request) {
		other, err := c.another(ctx)
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.WriteHeader(http.StatusCreated)
		fmt.Fprintf(w, "%s\n%s\n", other.server.address, other.url)
	})
	if s.admin != nil {
		mux.Handle("POST /admin", serveAdmin(ctx, s))
	}
	c.http = &http.Server{Handler: mux, ReadHeaderTimeout: shutdownTimeout}
	c.http.RegisterOnShutdown(cancel)
	go func() {
		defer close(c.done)
		_ = c.http.Serve(l) // returns after close
	}()
	return c, nil
}

// serveAdmin runs the command-line tool of s with the values of the query parameter arg.
func serveAdmin(ctx context.Context, s *server) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		out, err := s.admin(ctx, r.URL.Query()["arg"])
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.Header().Set("Content-Type", "text/plain")
		fmt.Fprintf(w, "%s", out)
	}
}

func (c *control) another(ctx context.Context) (*control, error) {
	s, err := c.start(ctx)
	if err != nil {
		return nil, err
	}
	other, err := serveControl(s, c.start)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.others = append(c.others, other)
	return other, nil
}

// close stops the control, its server and all servers that it started. It cancels
// requests that are under way.
func (c *control) close() error {
	// Requests end soon, because their context is cancelled. Wait for them, so that
	// every server that they started is known.
	err := c.http.Shutdown(context.Background())
	<-c.done
	for _, other := range c.others {
		err = errors.Join(err, other.close())
	}
	return errors.Join(err, c.server.stop())
}
