package main

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/observe/otel"
	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/store"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	otelprometheus "go.opentelemetry.io/otel/exporters/prometheus"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
)

// defaultAge is how long work may wait before /alerts reports it. The zero limits of [app.Service.Alerts] and the rules
// in observe/alerts.yml allow the same time.
const defaultAge = 10 * time.Minute

// An adminServer serves /alerts, /metrics and the console, on the address of -admin.
//
// It is set up in two steps: [listenAsAdmin] comes before the store is opened, because the store takes the telemetry as
// an option, and because a wrong address must create no store. [adminServer.mount] then adds the routes.
type adminServer struct {
	listener  net.Listener
	server    *http.Server
	routes    *http.ServeMux
	registry  *prometheus.Registry
	telemetry otel.Options // its metrics go to registry
	log       *slog.Logger
}

// listenAsAdmin returns a server without routes. The caller closes its listener.
func listenAsAdmin(ctx context.Context, c config, certificate *certificate, log *slog.Logger) (*adminServer, error) {
	address, err := c.adminAddress()
	if err != nil {
		return nil, err
	}
	a := &adminServer{routes: http.NewServeMux(), registry: prometheus.NewRegistry(), log: log}
	exporter, err := otelprometheus.New(otelprometheus.WithRegisterer(a.registry))
	if err != nil {
		return nil, err
	}
	a.telemetry.MeterProvider = sdkmetric.NewMeterProvider(sdkmetric.WithReader(exporter))
	a.server = newHTTPServer(a.routes, log)
	if c.hasTLS() {
		a.server.TLSConfig = certificate.tlsConfig()
	}
	a.listener, err = listen(ctx, address)
	if err != nil {
		return nil, fmt.Errorf("%w: choose another address with -admin", err)
	}
	return a, nil
}

// mount adds the routes for a store. The alerts and the metrics share one monitor, which reads only when it is asked.
func (a *adminServer) mount(db store.Backend, c config) error {
	service := app.New(db, app.Options{})
	if err := otel.RegisterGauges(service.Monitor, a.telemetry); err != nil {
		return err
	}
	page, err := newConsole(db, c, a.log)
	if err != nil {
		return err
	}
	a.routes.Handle("GET /alerts", service.Alerts(observe.Limits{JobAge: c.jobAge, Age: defaultAge, Stuck: true}))
	a.routes.Handle("GET /metrics", promhttp.HandlerFor(a.registry, promhttp.HandlerOpts{}))
	a.routes.Handle("/", page)
	return nil
}

// newConsole returns the console, or without a password a handler that says how to get it.
func newConsole(db store.Backend, c config, log *slog.Logger) (http.Handler, error) {
	if c.consolePassword == "" {
		return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			http.Error(w, "This address serves /alerts and /metrics. For the console, set "+consolePasswordVariable+".", http.StatusNotFound)
		}), nil
	}
	options := console.BasicAuth(c.consolePassword)
	options.Logger = log
	options.MaxAge = min(c.jobAge, defaultAge) // the overview must show whatever /alerts reports as late
	return console.New(db, options)
}

// run serves until ctx ends or the listener fails, and then stops gracefully.
func (a *adminServer) run(ctx context.Context, db store.Backend) error {
	// Without the small write of each report, a full disk would raise no alarm. A process without a duty is not listed.
	stopWatching := runner.Report(ctx, db, registry.Duty{}, "")
	defer stopWatching()
	err := acceptUntilDone(ctx, a.server, a.listener)
	drain(ctx, a.server, a.log)
	return err
}
