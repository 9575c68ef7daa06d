// Package app runs a whole service with one call: its HTTP server, its consumers, the worker for its jobs, schedules and flows,
// the relay for its outbox, and retention.
//
// Start with [New], give [Service].Worker your handlers, and call [Service.Run]:
//
//	service := app.New(db, app.Options{Publisher: publisher, Keep: 30 * 24 * time.Hour})
//	sendInvoice.Handle(service.Worker, mailInvoice)
//	service.Add(consumeOrders) // any func(context.Context) error
//
//	mux.Handle("GET /healthz", service.Health())
//	service.Serve(&http.Server{Addr: ":8080", Handler: mux})
//	return service.Run(ctx) // nil after a clean stop
//
// On AWS Lambda, on Cloud Run and from cron, call [Service.RunDue] instead: see docs/guides/serverless.md.
//
// The package only connects the others, and each of them can be used without it. docs/tutorial.md builds a service, and
// docs/reference/service.md has the details.
package app
