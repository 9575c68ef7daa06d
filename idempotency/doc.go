// Package idempotency makes HTTP handlers safe to retry. What a handler writes to the database commits together with its
// response, and each retry with the same Idempotency-Key header gets that response without running the handler again.
//
// Start with these:
//
//   - [Handler] wraps a function that takes the transaction and returns an error.
//   - [Options].Caller tells your clients apart, so that they can't see each other's responses.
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
//	mux.Handle("POST /orders", idempotency.Handler(db, placeOrder, idempotency.Options{Caller: customer}))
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
// ([http.Request].Pattern, or the path if there is none). You can rename the variables of a
// pattern. After any other change, all old keys are new to the route. A retry must have the same URL and body: see [Comparison].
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
// Without a Content-Length, an empty body looks like one that was read before. Such a request is
// handled, but its retries get the problem "length-required". If only the beginning of such a body
// was read, this package can't notice it.
//
// # Problems
//
// Errors of this package are sent as application/problem+json (RFC 9457). The type is the address
// of this page with one of these names, as in
// https://pkg.go.dev/github.com/countersign/countersign/idempotency#key-missing:
//
//   - key-missing (400): the request has no Idempotency-Key.
//   - key-malformed (400): the key breaks the rules above, or there are several.
//   - body-unreadable (400): the body ended too early.
//   - caller-unknown (403): [Options].Caller has returned "".
//   - key-in-use (409): the first request with this key is still being handled. Send it again later.
//   - refused (409): the handler has returned [once.Refuse]. The detail is the error's text.
//   - response-erased (410): the request was handled before, and an operator has erased its response.
//   - length-required (411): a retry has an empty body and no Content-Length.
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
