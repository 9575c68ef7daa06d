// Package loopback serves a handler to the one user who has its link.
//
// The link has a random token, so other users of the machine can't use the server. The token is in the path and not in a cookie,
// because browsers send a cookie to all ports of a host.
package loopback

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"time"
)

const (
	headerTimeout = 10 * time.Second
	drainTimeout  = 2 * time.Second // for requests in progress, at the end
)

// A Server listens on a loopback address.
type Server struct {
	listener net.Listener
	token    string
}

// Listen opens a port. The address is like "127.0.0.1:8080", "localhost:0" or ":8080", and "" takes a free port. An address that
// other machines could reach is refused.
func Listen(ctx context.Context, address string) (*Server, error) {
	host, port, err := net.SplitHostPort(cmp.Or(address, ":0"))
	if err != nil {
		return nil, err
	}
	if host == "" || strings.EqualFold(host, "localhost") {
		host = "127.0.0.1"
	}
	if !isLoopback(host) {
		return nil, fmt.Errorf("%q is not a loopback address, such as 127.0.0.1:8080: from another machine, use an SSH tunnel", address)
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(host, port))
	if err != nil {
		return nil, err
	}
	return &Server{listener: listener, token: rand.Text()}, nil
}

func isLoopback(host string) bool {
	ip, err := netip.ParseAddr(host)
	return err == nil && ip.IsLoopback() || strings.EqualFold(host, "localhost")
}

// Link returns the address for the user's browser. It is the secret.
func (s *Server) Link() string {
	return "http://" + s.listener.Addr().String() + "/" + s.token + "/"
}

// Close closes the port of a server that does not serve.
func (s *Server) Close() error { return s.listener.Close() }

// Serve passes requests below the link to h, without the token in their paths. When ctx ends, it ends their contexts, closes the
// port and returns nil.
func (s *Server) Serve(ctx context.Context, h http.Handler) error {
	server := &http.Server{
		Handler:           s.guard(h),
		ReadHeaderTimeout: headerTimeout,
		BaseContext:       func(net.Listener) context.Context { return ctx },
	}
	ended := make(chan error, 1)
	go func() { ended <- server.Serve(s.listener) }()
	select {
	case err := <-ended:
		return errors.Join(err, server.Close())
	case <-ctx.Done():
	}
	draining, cancel := context.WithTimeout(context.WithoutCancel(ctx), drainTimeout)
	defer cancel()
	if server.Shutdown(draining) != nil { // browsers keep spare connections, on which no request comes
		_ = server.Close()
	}
	if err := <-ended; !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

func (s *Server) guard(h http.Handler) http.Handler {
	h = http.StripPrefix("/"+s.token, h)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		token, _, hasSlash := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
		host := url.URL{Host: r.Host}
		switch {
		case !isLoopback(host.Hostname()): // a site can let its own name resolve to 127.0.0.1. The port can be that of a tunnel
			http.Error(w, "This server answers only as localhost or 127.0.0.1.", http.StatusForbidden)
		case subtle.ConstantTimeCompare([]byte(token), []byte(s.token)) != 1:
			http.Error(w, "Open the whole link that the program has printed. It is a new one after each start.", http.StatusForbidden)
		case !hasSlash:
			http.Redirect(w, r, "/"+s.token+"/", http.StatusSeeOther)
		default:
			h.ServeHTTP(w, r)
		}
	})
}
