package remote

import (
	"log/slog"
	"net/http"
	"reflect"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote/internal/server"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/trigger"
)

// Store is what a handler needs. Every backend implements it.
//
// The handler also serves events, receipts and the calls for operators if the store has their methods, as backends and
// [github.com/countersign/countersign/store.Wrapper] do. It tells its callers what it offers, and refuses the other calls.
type Store interface {
	occurrence.Queue
	trigger.Store
}

// Options are the settings of a [Handler]. Authenticate is required.
type Options struct {
	// Authenticate returns who has sent a request. [Tokens] makes such a function for bearer tokens.
	//
	// It is called concurrently, before the body is read, and must not read it. While a stream is open, it is called again each minute,
	// so a revoked token ends the stream.
	//
	// After an error, the caller gets an [*UnauthenticatedError], and never the error's text. If you can't tell now, because your
	// token service is down, return an error that matches [countersign.ErrRetryable] or is a timeout of a context. The caller then
	// gets a retryable error, and its open streams go on for up to five minutes.
	Authenticate func(r *http.Request) (Caller, error)

	// Logger gets the errors whose details callers are not told, and the workers that lose their jobs. The default is [slog.Default].
	Logger *slog.Logger

	// MaxStreams is how many workers can attend under one [Caller].Name, and how many claims can wait. The default is 4,000. It also
	// limits a caller's observers, of which there are at most 64, and its waits for flows, of which there are at most 1,000. Further
	// ones get a retryable error.
	MaxStreams int

	// TakeNewJobs makes the handler turn the rows of the table new_jobs into jobs until [Handler.Close], as
	// [occurrence.WorkerOptions].TakeNewJobs does for a worker.
	TakeNewJobs bool
}

// A Handler serves a store over gRPC, gRPC-Web and the Connect protocol, whose calls are POST requests with JSON. It is safe for
// concurrent use. Make it with [NewHandler].
//
// gRPC needs HTTP/2: use TLS, or [http.Protocols.SetUnencryptedHTTP2]. The timeouts of your [http.Server] don't cut streams and waiting
// claims. When that server shuts down, the handler ends them, and all workers keep their leases.
//
// All calls of a handler share a fixed budget of memory, of which renewals and settlements have their own part. A call for which there
// is no room gets a retryable error.
type Handler struct{ server *server.Server }

// NewHandler returns the handler of a store, and the pattern to register it with in a [http.ServeMux]. Any number of handlers, in any
// number of processes, can serve one store.
//
// If db or Authenticate is nil, or MaxStreams is negative, the error is a [*countersign.MalformedError]. The same holds for
// TakeNewJobs with a db that neither is a backend nor embeds one.
func NewHandler(db Store, o Options) (path string, h *Handler, err error) {
	switch {
	case isNilStore(db):
		return "", nil, &countersign.MalformedError{Field: "store", Reason: "is nil"}
	case o.Authenticate == nil:
		return "", nil, &countersign.MalformedError{Field: "Options.Authenticate", Reason: "is nil: set it, for example to the result of remote.Tokens"}
	case o.MaxStreams < 0:
		return "", nil, &countersign.MalformedError{Field: "Options.MaxStreams", Reason: "is negative"}
	}
	if err := port.CheckWrapper(db); err != nil {
		return "", nil, err
	}
	authenticate := func(r *http.Request) (server.Caller, error) {
		caller, err := o.Authenticate(r)
		return caller.internal(), err
	}
	options := server.Options{Authenticate: authenticate, Logger: o.Logger, MaxStreams: o.MaxStreams}
	if o.TakeNewJobs {
		options.NewJobs, err = runner.NewJobsOf(db)
		if err != nil {
			return "", nil, err
		}
	}
	return server.Path, &Handler{server: server.New(db, options)}, nil
}

func isNilStore(db Store) bool {
	value := reflect.ValueOf(db)
	return db == nil || (value.Kind() == reflect.Pointer && value.IsNil())
}

// ServeHTTP implements [http.Handler].
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if h == nil || h.server == nil {
		wire.WriteError(w, r, &countersign.MalformedError{Field: "server's handler", Reason: "was not made by remote.NewHandler"})
		return
	}
	h.server.ServeHTTP(w, r)
}

// Close ends all streams and waiting claims, and returns when the handler's own goroutines have ended. Workers keep their leases. Other
// calls that are under way finish, and later ones get a retryable error. It does not close the store.
//
// You need it only with [Options].TakeNewJobs, or to stop the handler before its [http.Server].
// You can call it again, and the error is always nil.
func (h *Handler) Close() error {
	if h != nil && h.server != nil {
		h.server.Close()
	}
	return nil
}
