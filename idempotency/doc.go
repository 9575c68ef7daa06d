// Package idempotency makes HTTP handlers safe to retry. What a handler writes to the database commits together with its
// response, and each retry with the same Idempotency-Key header gets that response without running the handler again.
//
// Start with these:
//
//   - [Handler] wraps a function that takes the transaction and returns an error.
//   - [Options].Caller tells your clients apart, so that they can't see each other's responses.
//   - [Options].On4xx says whether a request that you refuse keeps its rows.
//   - [Middleware] protects handlers that you already have. They get the transaction from [Tx].
//
// For example:
//
//	placeOrder := func(w http.ResponseWriter, r *http.Request, tx *postgres.Tx) error {
//		if _, err := tx.PGX.Exec(r.Context(), "INSERT INTO orders (item) VALUES ($1)", r.FormValue("item")); err != nil {
//			return err // rolls back, and the client can try again
//		}
//		w.WriteHeader(http.StatusCreated)
//		return nil
//	}
//	options := idempotency.Options{Caller: customer, On4xx: idempotency.RollBackRows}
//	mux.Handle("POST /orders", idempotency.Handler(db, placeOrder, options))
//
// The guide is docs/guides/http.md. The package follows the IETF draft draft-ietf-httpapi-idempotency-key-header, and
// stores the responses with [once.Do].
//
// # Keys
//
// A key is a structured-field string, as in "8e03978e", or the same without quotes. It has 1 to
// 255 characters of printable ASCII; without quotes, it has no space and no comma. Parameters after
// the closing quote, as in "8e03978e";v=1, are ignored.
//
// A key belongs to the caller ([Options].Caller), the method and the route's pattern
// ([http.Request].Pattern, or the path if there is none). A retry must have the same URL and body: see [Comparison].
//
// A retry also finds its response by its path, and by the host that the pattern names. So you can add middleware,
// move routes into groups or behind [http.StripPrefix], and change patterns. Only a change of that host, or of how
// your program rewrites the path, makes the old keys new. So does middleware that hides a pattern which has a host.
//
// Routes whose patterns differ only in the names of their variables share their keys. So if only a proxy sees the
// host or the prefix that tells two routes apart, put it into the pattern.
//
// Responses are stored for ever. To delete old ones, set [github.com/countersign/countersign/retention.Policy].Answers. A retry that
// comes after that is handled like a new request, so tell your clients how long a key is valid.
//
// # Middleware that reads the body
//
// If middleware has parsed the form, as CSRF checks do, its fields and files are compared instead of
// the body. Other middleware must put back what it has read, and set ContentLength if it changes the
// body. A request of which a part is missing gets the problem "failed", and the handler does not run.
//
// Without a Content-Length, a missing part usually goes unnoticed, and a body that middleware has drained
// counts as empty. If only white space is left, or MultipartReader was called, the request is handled, but
// its retries get the problem "length-required".
//
// # gRPC and Connect
//
// gRPC, gRPC-Web and the streams of Connect report a failure with status 200. Their code counts as the
// status that a unary call of Connect has, and the client still gets the 200:
//
//   - unknown, deadline_exceeded, unimplemented, internal, unavailable and data_loss are 5xx, and roll back.
//   - resource_exhausted is 429: see [Options].RetryStatuses.
//   - The other errors are 4xx, for which [Options].On4xx decides.
//
// After a rollback, the client of a stream gets only the code, and none of the messages that the handler has sent.
//
// gRPC-Web and Connect can compress the frame with the code, and this package reads only gzip. With another
// compression, a call that has sent a message counts as a success. Any other gets the problem "unavailable".
//
// # Problems
//
// Errors of this package are sent as application/problem+json (RFC 9457), unless you set [Options].WriteProblem.
// The type is the address of this page with one of these names, as in
// https://pkg.go.dev/github.com/countersign/countersign/idempotency#key-missing:
//
//   - key-missing (400): the request has no Idempotency-Key.
//   - key-malformed (400): the key breaks the rules above, or there are several.
//   - body-unreadable (400): the body ended too early.
//   - caller-unknown (403): [Options].Caller has returned "".
//   - key-in-use (409): the first request with this key is still being handled. Send it again later.
//   - refused (409): the handler has returned [once.Refuse]. The detail is the error's text.
//   - response-erased (410): the request was handled before, and an operator has erased its response.
//   - length-required (411): middleware has read the body of a retry that has no Content-Length.
//   - body-too-large (413): see [Options].MaxBodyBytes.
//   - key-reused (422): the key was used with another request.
//   - response-too-large (500): the response can't be stored. Nothing was written.
//   - failed (500): the server is set up wrongly, the database refuses the transaction, or the
//     handler has reported a success after [Rollback].
//   - unavailable (503): the handler or the database has failed, the router can't run the
//     transaction again, or it is unknown whether it was committed. Send the same request again.
//
// The problems key-in-use and unavailable have a header Retry-After.
package idempotency
