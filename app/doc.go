// Package app runs a whole service with one call: its HTTP server, its consumers, the worker for its jobs, schedules and flows,
// the relay for its outbox, and retention.
//
// Start with [New], give [Service].Worker your handlers, and call [Service.Run]:
//
//	service := app.New(db, app.Options{Publisher: publisher, Keep: 30 * 24 * time.Hour})
//	sendInvoice.Handle(service.Worker, mailInvoice)
//	service.Add(consumeOrders) // any func(context.Context) error
//	service.Follow(sales)      // a projection or an observer
//
//	mux.Handle("GET /healthz", service.Health())
//	mux.Handle("/", app.LimitRequests(32, api))
//	service.Serve(&http.Server{Addr: ":8080", Handler: mux})
//	return service.Run(ctx) // nil after a clean stop
//
// On AWS Lambda, on Cloud Run and from cron, call [Service.RunDue] instead: see docs/guides/serverless.md.
//
// The package only connects the others, and each of them can be used without it. docs/tutorial.md builds a service, and
// docs/reference/service.md has the details.
//
// # The time of a call of RunDue
//
// A call of 55 seconds begins work for 41 seconds, gives running work ten more, and keeps the last four for storing the
// outcomes. In a short call, each of the last two periods shrinks to a quarter of the call.
//
// A long call ticks again only after a minute of work from outside, as [Service.RunDue] explains. Jobs with the same
// cause as a scheduled one don't count as such work, so don't give WithCause one fixed text in both schedules and
// requests. A flow that a request has started does count. If a schedule keeps signalling it, only a deadline ends the
// call.
package app
