package main

import "net/http"

// limitRequests answers with status 503 while too many requests are under way. Without it, clients that retry can keep
// the service overloaded long after a burst. docs/run/scaling.md says how to choose the limit.
func limitRequests(limit int, next http.Handler) http.Handler {
	slots := make(chan struct{}, limit)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
			next.ServeHTTP(w, r)
		default:
			w.Header().Set("Retry-After", "1")
			http.Error(w, "the service is busy", http.StatusServiceUnavailable)
		}
	})
}
