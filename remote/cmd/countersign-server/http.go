package main

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"time"
)

const (
	maxHeaderBytes = 64 << 10
	headerTimeout  = 10 * time.Second

	// readTimeout is for the body of a request. It does not limit streams and long polls, because their requests have been read.
	readTimeout = 2 * time.Minute

	// idleTimeout is longer than the ten minutes for which balancers keep connections. If the server closed one first, a call that
	// is sent at that moment would have an unknown outcome.
	idleTimeout = 620 * time.Second

	// A peer that has vanished closes nothing. So HTTP/2 sends a ping after pingAfter of silence, and gives up pingTimeout later.
	// HTTP/1.1 has no pings, but the kernel notices that the heartbeats of a stream are not acknowledged.
	pingAfter   = 5 * time.Second
	pingTimeout = 15 * time.Second

	// writeTimeout ends an HTTP/2 connection whose peer reads nothing. A handler can end only its own stream.
	writeTimeout = 30 * time.Second

	// maxCallsPerConnection is high because gRPC clients and proxies queue further calls behind streams that never end.
	maxCallsPerConnection = 4096
)

// newHTTPServer returns a server for HTTP/1.1 and HTTP/2, with or without TLS. It answers any number of a client's pings.
func newHTTPServer(handler http.Handler, log *slog.Logger) *http.Server {
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetHTTP2(true)
	protocols.SetUnencryptedHTTP2(true)
	return &http.Server{
		Handler:           handler,
		Protocols:         protocols,
		MaxHeaderBytes:    maxHeaderBytes,
		ReadHeaderTimeout: headerTimeout,
		ReadTimeout:       readTimeout,
		IdleTimeout:       idleTimeout,
		HTTP2: &http.HTTP2Config{
			SendPingTimeout:      pingAfter,
			PingTimeout:          pingTimeout,
			WriteByteTimeout:     writeTimeout,
			MaxConcurrentStreams: maxCallsPerConnection,
		},
		ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelWarn),
	}
}

func listen(ctx context.Context, address *net.TCPAddr) (net.Listener, error) {
	config := net.ListenConfig{Control: limitUnacknowledged}
	config.SetMultipathTCP(false) // its sockets lack that option
	return config.Listen(context.WithoutCancel(ctx), "tcp", address.String())
}

// urlOf returns the URL under which a server answers on a listener.
func urlOf(server *http.Server, listener net.Listener) string {
	if server.TLSConfig != nil {
		return "https://" + listener.Addr().String()
	}
	return "http://" + listener.Addr().String()
}

// acceptUntilDone serves connections, and returns when ctx ends or the listener fails. The server goes on until [drain].
func acceptUntilDone(ctx context.Context, server *http.Server, listener net.Listener) error {
	failed := make(chan error, 1)
	go func() { failed <- accept(server, listener) }()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
		return nil
	}
}

// drain closes a server, after its requests have ended or stopTimeout has passed.
func drain(ctx context.Context, server *http.Server, log *slog.Logger) {
	draining, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
	defer cancel()
	if errors.Is(server.Shutdown(draining), context.DeadlineExceeded) {
		log.WarnContext(ctx, "server: calls have outlasted the stop, and are cancelled")
	}
	_ = server.Close() // its only error is that of the listener, which is closed already
}

// accept serves connections until the server is closed or fails.
func accept(server *http.Server, listener net.Listener) error {
	if server.TLSConfig != nil {
		return server.ServeTLS(listener, "", "")
	}
	return server.Serve(listener)
}
