// Package otel sends the library's metrics and traces to OpenTelemetry.
//
// Start with [New], whose result you pass to the store when you open it, and [RegisterGauges], which reports how much work waits:
//
//	db, err := sqlite.Open(ctx, "shop.db", &sqlite.Options{Telemetry: otel.New(otel.Options{})})
//	monitor := observe.New(db, observe.Options{}) // or the Monitor of your app.Service
//	err = otel.RegisterGauges(monitor, otel.Options{})
//
// The guide is docs/run/observing.md. Alert rules and a dashboard for the metrics are in the folder observe.
package otel
