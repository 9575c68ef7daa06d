package idempotency

import (
	"cmp"
	"log/slog"
	"net/http"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/logging"
)

// Options are the settings of a [Handler] or a [Middleware]. Caller and On4xx are required.
type Options struct {
	// Caller returns who has sent the request, for example the customer's id that your
	// authentication has found. Each caller has keys of its own, so no caller can get another's
	// response. If Caller returns "", the request gets status 403.
	//
	// For a route with a single client, such as a webhook, use [OneCaller].
	Caller func(r *http.Request) string

	// On4xx says what becomes of a handler's rows, jobs and messages if it responds with a status from 400 to 499:
	// [RollBackRows] or [CommitRows]. A handler can decide otherwise with [KeepRows] or [Rollback].
	On4xx RowPolicy

	// DataSubject returns whom the request is about, for an erasure: see [countersign.WithDataSubject].
	// It is often the same function as Caller. If it returns "", the request keeps the subject of its context.
	DataSubject func(r *http.Request) string

	KeyOptional  bool         // handle requests without a key too; each of them is new
	MaxBodyBytes int64        // of a request; the default is 1 MiB
	DocsURL      string       // your documentation for clients. Problems have a Link to it
	Logger       *slog.Logger // for failed requests; nil is slog.Default()

	// Compare says when the body of a retry is the same as the first one. The default is [CompareContent].
	// You can change it at any time: a retry with the same bytes always matches.
	Compare Comparison

	// RetryStatuses are the statuses from 400 to 499 that are not final, unless the handler calls [KeepRows]. The
	// client gets the response, but it is not stored, the rows are rolled back, and a retry is handled anew. If it is
	// nil, they are 408, 425 and 429. An empty slice makes every such status final. Other numbers are ignored.
	RetryStatuses []int

	// WriteProblem writes the errors of this package in your API's format, in place of application/problem+json.
	// The status is p.Status unless you write another one. Retry-After and the other headers are set before the
	// call, except for Content-Type. What you write is not stored: a stored refusal is passed again for each retry.
	WriteProblem func(w http.ResponseWriter, r *http.Request, p Problem)
}

// A RowPolicy is a value of [Options].On4xx. There is no default, because either one is wrong for some handlers.
//
// With both, the response is stored, and every retry gets it. [Options].RetryStatuses has the exceptions. Nor is it
// stored if a failed statement has aborted the transaction and the handler has not called [Rollback], because the
// cause may be a deadlock or a conflict. The client then gets the response, and a retry runs the handler.
type RowPolicy string

const (
	// RollBackRows lets a refused request change nothing, even if the handler has written before it noticed the fault.
	RollBackRows RowPolicy = "roll back"

	// CommitRows keeps what a refused request has written, such as a count of failed logins.
	CommitRows RowPolicy = "commit"
)

// oneCaller is the result of [OneCaller]. No header can have a NUL, so no client can choose it as its name.
const oneCaller = "\x00one caller"

// OneCaller is the [Options].Caller of a route whose clients may all see the same responses, such as the webhook of
// one bank. All its requests share their keys, so let your middleware check who has sent them.
func OneCaller(*http.Request) string { return oneCaller }

// defaultRetryStatuses ask the client to come back later.
var defaultRetryStatuses = []int{http.StatusRequestTimeout, http.StatusTooEarly, http.StatusTooManyRequests}

// check returns a [*countersign.MalformedError] that names each required option which is missing.
func (o *Options) check() error {
	var reasons []string
	if o.Caller == nil {
		reasons = append(reasons, "has no Caller, so one client could get the response of another: return the "+
			"authenticated caller, or set idempotency.OneCaller for a route with one client, such as a webhook. "+
			"Only OneCaller keeps the keys that the route has stored without a Caller")
	}
	if o.On4xx != RollBackRows && o.On4xx != CommitRows {
		reasons = append(reasons, "has no valid On4xx: set idempotency.RollBackRows, so that a response with a 4xx "+
			"status changes nothing, or idempotency.CommitRows to keep its rows, such as a count of failed logins")
	}
	if reasons == nil {
		return nil
	}
	return &countersign.MalformedError{Field: "idempotency.Options", Reason: strings.Join(reasons, ". It also ")}
}

// withDefaults returns a copy that shares no memory with the caller's options.
func (o Options) withDefaults() Options {
	if o.MaxBodyBytes <= 0 {
		o.MaxBodyBytes = 1 << 20
	}
	o.Compare = cmp.Or(o.Compare, CompareContent)
	if o.RetryStatuses == nil {
		o.RetryStatuses = defaultRetryStatuses
	}
	o.RetryStatuses = slices.Clone(o.RetryStatuses)
	return o
}

func (o *Options) logger() *slog.Logger { return logging.Redacted(o.Logger) }

func (o *Options) isRetryStatus(status int) bool {
	return status >= http.StatusBadRequest && slices.Contains(o.RetryStatuses, status)
}
