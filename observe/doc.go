// Package observe reports whether a store answers and how much work waits in it, for health checks, metrics and alerts.
//
// Start with [New], which returns a [Monitor]. [Monitor.Handler] serves an HTTP check that fails beyond your [Limits], and
// [Monitor.Status] returns the figures:
//
//	monitor := observe.New(db, observe.Options{})
//	mux.Handle("GET /alerts", monitor.Handler(observe.Limits{Age: 10 * time.Minute, Stuck: true}))
//
// The guide is docs/run/observing.md. A service of package [github.com/countersign/countersign/app] has a monitor
// already. Package [github.com/countersign/countersign/observe/otel] has metrics and traces for OpenTelemetry.
package observe
