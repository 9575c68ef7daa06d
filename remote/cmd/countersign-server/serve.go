package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"connectrpc.com/connect/v2"
	"connectrpc.com/connect/v2/connecthttp"
	"connectrpc.com/grpcreflect/v2"
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/observe/otel"
	"github.com/countersign/countersign/remote"
	"github.com/countersign/countersign/store"
)

const (
	stopTimeout = 10 * time.Second // how long calls can go on after a signal

	storeService   = "countersign.v1.Store"
	maxPublicBytes = 4 << 10 // of a message that needs no token
)

// serve runs the server until ctx ends.
func serve(ctx context.Context, c config, p process) (err error) {
	log := slog.New(slog.NewTextHandler(p.stderr, nil))

	// Everything that can be mistyped is checked before -create makes a store.
	address, err := c.address()
	if err != nil {
		return err
	}
	access := new(access)
	certificate := new(certificate)
	watched, err := loadFiles(c, access, certificate)
	if err != nil {
		return err
	}
	listener, err := listen(ctx, address)
	if err != nil {
		return fmt.Errorf("%w: choose another address with -listen", err)
	}
	defer func() { _ = listener.Close() }() // the server closes it too, if it gets that far
	var admin *adminServer
	var telemetry countersign.Telemetry // without -admin, no call pays for measuring
	if c.admin != "" {
		admin, err = listenAsAdmin(ctx, c, certificate, log)
		if err != nil {
			return err
		}
		defer func() { _ = admin.listener.Close() }() // likewise
		telemetry = otel.New(admin.telemetry)
	}

	db, closeStores, err := openStores(ctx, c, telemetry, log)
	if errors.Is(err, context.Canceled) {
		return nil // a stop before the start is clean
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, closeStores()) }()
	if admin != nil {
		if err := admin.mount(db, c); err != nil {
			return err
		}
	}
	path, handler, err := remote.NewHandler(db, remote.Options{Authenticate: access.authenticate, Logger: log, MaxStreams: c.maxStreams, TakeNewJobs: c.newJobs})
	if err != nil {
		return err
	}

	logRetention(ctx, c.policy(), log)
	var background sync.WaitGroup
	var adminErr error
	defer func() {
		background.Wait()
		err = errors.Join(err, adminErr)
	}()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	background.Go(func() { watchFiles(ctx, watched, p.hangUps, log) })
	background.Go(func() { pruneJobs(ctx, db, c.keep, c.policy(), log) })
	if admin != nil {
		log.InfoContext(ctx, "server: serving alerts and metrics", "url", urlOf(admin.server, admin.listener), "console", c.consolePassword != "")
		background.Go(func() {
			defer stop() // a server that nobody can monitor any more must not look healthy
			adminErr = admin.run(ctx, db)
		})
	}

	mux := newPublicMux(db, ctx.Done())
	mux.Handle(path, handler)
	mux.Handle("/", refuseUnknownCalls(handler))
	server := newHTTPServer(mux, log)
	if c.hasTLS() {
		server.TLSConfig = certificate.tlsConfig()
	}
	fmt.Fprintf(p.stdout, "listening on %s\n", urlOf(server, listener))
	return serveUntilDone(ctx, server, listener, handler, log)
}

// loadFiles reads the tokens and the certificate for the first time, and returns the files to watch.
func loadFiles(c config, access *access, certificate *certificate) ([]*fileSet, error) {
	var sets []*fileSet
	if c.tokensFile != "" {
		sets = append(sets, &fileSet{subject: "tokens", paths: []string{c.tokensFile}, flags: []string{"-tokens"}, use: access.useFile})
	} else if err := access.useToken(c.token); err != nil {
		return nil, err
	}
	if c.hasTLS() {
		sets = append(sets, &fileSet{subject: "certificate", paths: []string{c.certFile, c.keyFile}, flags: []string{"-tls-cert", "-tls-key"}, use: certificate.useFiles})
	}
	for _, set := range sets {
		if _, err := set.load(); err != nil {
			return nil, err
		}
	}
	return sets, nil
}

// newPublicMux returns the routes that need no token: health and reflection. They tell nothing about the stored data.
func newPublicMux(db store.Backend, stopping <-chan struct{}) *http.ServeMux {
	health := newHealth(db, stopping)
	services := connect.NewServer()
	health.register(services)
	grpcreflect.Register(services, grpcreflect.WithNamer(grpcreflect.NamerFunc(func() []string {
		return []string{storeService, healthService, grpcreflect.ReflectV1ServiceName, grpcreflect.ReflectV1AlphaServiceName}
	})))
	mux := http.NewServeMux()
	connecthttp.Mount(mux, services, connecthttp.WithReadMaxBytes(maxPublicBytes))
	mux.Handle("GET /healthz", health)
	return mux
}

// refuseUnknownCalls lets the handler answer a call with a wrong path, because a client would repeat it after a bare 404.
func refuseUnknownCalls(handler *remote.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost {
			http.NotFound(w, r)
			return
		}
		handler.ServeHTTP(w, r)
	}
}

// serveUntilDone serves until ctx ends or the listener fails, and then stops gracefully.
//
// Shutdown makes the handler end its streams and waiting claims, and expire nobody from then on. So it must come before any connection
// is closed, which would look like the death of a worker.
func serveUntilDone(ctx context.Context, server *http.Server, listener net.Listener, handler *remote.Handler, log *slog.Logger) error {
	err := acceptUntilDone(ctx, server, listener)
	log.InfoContext(ctx, "server: stopping")
	drain(ctx, server, log)
	return errors.Join(err, handler.Close())
}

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
