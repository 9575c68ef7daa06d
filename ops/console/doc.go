// Package console is a web interface for whoever is on call. It shows what is stuck and why, shows the history of a record as a
// timeline, and retries, cancels or resolves records.
//
// Start with [New], which returns an HTTP handler. [BasicAuth] protects it with one password, and [Options].Authenticate connects
// it to your own login:
//
//	page, err := console.New(db, console.BasicAuth(os.Getenv("CONSOLE_PASSWORD")))
//	mux.Handle("/admin/jobs/", page)
//
// The guide is docs/run/console.md. The console is built on package [github.com/countersign/countersign/ops].
//
// The handler works under any path and behind any proxy, with or without [net/http.StripPrefix]: it ignores the path, and its links
// change only the query. It starts no goroutines and keeps nothing between requests, so any process can answer any request.
package console
