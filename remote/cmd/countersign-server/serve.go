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
