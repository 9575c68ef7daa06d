package idempotency

import (
	"cmp"
	"log/slog"
	"net/http"
	"slices"
	"sync"

	"github.com/countersign/countersign/once"
)

// Options are the settings of a [Handler] or a [Middleware]. All are optional.
type Options struct {
	// Caller returns who has sent the request, for example the customer's id that your
	// authentication has found. Each caller has keys of its own, so no caller can get another's
	// response. If Caller returns "", the request gets status 403.
	//
	// Without Caller, all clients share their keys: a client that sends the same key and the same
	// request as another client gets the other's response. Leave it out only if all clients may
	// see the same responses.
	Caller func(r *http.Request) string

	// DataSubject returns whom the request is about, for an erasure: see [github.com/countersign/countersign.WithDataSubject].
	// It is often the same function as Caller. If it returns "", the request keeps the subject of its context.
	DataSubject func(r *http.Request) string

	KeyOptional  bool         // handle requests without a key too; each of them is new
	MaxBodyBytes int64        // of a request; the default is 1 MiB
	DocsURL      string       // your documentation for clients. Problems have a Link to it
	Logger       *slog.Logger // for failed requests; nil is slog.Default()

	// Compare says when the body of a retry is the same as the first one. The default is [CompareBytes]
	// for Handler, and [CompareContent] for Middleware. You can change it at any time: a retry with the
	// same bytes always matches.
	Compare Comparison

	// RetryStatuses are the statuses from 400 to 499 that are not final. The client gets the response,
	// but it is not stored, the rows are rolled back, and a retry is handled anew. If it is nil, Handler
	// has none, and Middleware has 408, 425 and 429. Other numbers are ignored.
	RetryStatuses []int

	// WriteProblem writes the errors of this package in your API's format, in place of application/problem+json.
	// The status is p.Status unless you write another one. Retry-After and the other headers are set before the
	// call, except for Content-Type. What you write is not stored: a stored refusal is passed again for each retry.
	WriteProblem func(w http.ResponseWriter, r *http.Request, p Problem)
}

// Handler returns an [http.Handler] that runs handle once for each Idempotency-Key.
//
// handle writes its rows with tx: tx.SQL on SQLite, tx.PGX on Postgres, or with r.Context() on
// MongoDB. What it returns and the status of its response decide what is kept:
//
//   - nil, and a status below 500: the rows and the response are committed, and every retry gets
//     this response. That includes a status like 404, so check the request before you write,
//     or call [Rollback]. [Options].RetryStatuses has the exceptions. So has a 307 or 308 that only
//     corrects the slashes of the path: the client needs its key for the next URL.
//   - [once.Refuse]: the rows are rolled back. The refusal is stored, and every retry gets status
//     409 with the error's text.
//   - Any other error, a status of 500 or more, or a panic: everything is rolled back, and a retry
//     runs handle again. The client gets your response if its status is 500 or more, and otherwise
//     status 503. It does not get the error's text, which is logged.
//
// handle can run again, for example after a deadlock. Each run gets the whole body and an empty
// response, and only one run is committed. The response is sent after the commit, so Flush and
// Hijack are not available. Its body can have about 750 KiB: it is stored as JSON, of at most
// [once.MaxAnswerBytes]. A larger response is rolled back, and the client gets status 500, whatever handle
// does when Write fails. Responses that are not stored, such as a 500, have no limit.
//
// SetWriteDeadline of [http.ResponseController] works. SetReadDeadline is not supported, because the body
// has been read already.
//
// A replayed response has the header "Idempotent-Replayed: true". It has no Set-Cookie, because
// cookies are secrets and are not stored, and none of the headers that belong to one connection.
//
// While a request is handled, others with its key get status 409. If another process handles it,
// they wait for its response instead, and get status 503 if the store's busy timeout ends first.
//
// Middleware may parse the request's form first. If it reads the body in another way, it must put it
// back: see the package's documentation. If handle parses a multipart form, the temporary files are
// removed when it returns.
func Handler[T once.Tx](db once.Database[T], handle func(w http.ResponseWriter, r *http.Request, tx T) error, o Options) http.Handler {
	if handle == nil {
		handle = func(w http.ResponseWriter, _ *http.Request, _ T) error {
			w.WriteHeader(http.StatusInternalServerError)
			return &once.UsageError{Reason: "the handler function is nil"}
		}
	}
	s := newService(db, o)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		x := exchange[T]{service: s, w: w, r: r, handle: handle}
		x.serve()
	})
}

// A service is what the requests of one [Handler] or [Middleware] share.
type service[T once.Tx] struct {
	db     once.Database[T]
	o      Options
	inUse  sync.Map // the messages that are being handled, as messageID
	names  sync.Map // the first names of the routes, by the id under which they are stored
	warned sync.Map // the patterns of the routes that have not used their transaction
}

func newService[T once.Tx](db once.Database[T], o Options) *service[T] {
	if o.MaxBodyBytes <= 0 {
		o.MaxBodyBytes = 1 << 20
	}
	o.RetryStatuses = slices.Clone(o.RetryStatuses)
	return &service[T]{db: db, o: o}
}

func (o *Options) logger() *slog.Logger { return cmp.Or(o.Logger, slog.Default()) }

func (o *Options) isRetryStatus(status int) bool {
	return status >= http.StatusBadRequest && slices.Contains(o.RetryStatuses, status)
}
