package idempotency

import (
	"net/http"
	"sync"

	"github.com/countersign/countersign/once"
)

// Handler returns an [http.Handler] that runs handle once for each Idempotency-Key. If o lacks Caller or On4xx,
// it panics with a [*github.com/countersign/countersign.MalformedError].
//
// handle writes its rows with tx: tx.SQL on SQLite, tx.PGX on Postgres, or with r.Context() on
// MongoDB. What it returns and the status of its response decide what is kept:
//
//   - nil, and a status below 400: the rows and the response are committed, and every retry gets
//     this response. The exception is a 307 or 308 that only corrects the slashes of the path: the
//     client needs its key for the next URL.
//   - nil, and a status from 400 to 499: every retry gets this response, and [Options].On4xx decides
//     about the rows. [RowPolicy] has the exceptions.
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

// newService panics if a required option is missing, so that the program does not start.
func newService[T once.Tx](db once.Database[T], o Options) *service[T] {
	if err := o.check(); err != nil {
		panic(err)
	}
	return &service[T]{db: db, o: o.withDefaults()}
}
