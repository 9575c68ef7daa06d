package idempotency

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/once"
)

// Options are the settings of a [Handler]. All are optional.
type Options struct {
	// Caller returns who has sent the request, for example the customer's id that your
	// authentication has found. Each caller has keys of its own, so no caller can get another's
	// response. If Caller returns "", the request gets status 403.
	//
	// Without Caller, all clients share their keys: a client that sends the same key and the same
	// request as another client gets the other's response. Leave it out only if all clients may
	// see the same responses.
	Caller func(r *http.Request) string

	KeyOptional  bool         // handle requests without a key too; each of them is new
	MaxBodyBytes int64        // of a request; the default is 1 MiB
	DocsURL      string       // your documentation for clients. Problems have a Link to it
	Logger       *slog.Logger // for failed requests; nil is slog.Default()
}

// Handler returns an [http.Handler] that runs handle once for each Idempotency-Key.
//
// handle writes its rows with tx: tx.SQL on SQLite, tx.PGX on Postgres, or with r.Context() on
// MongoDB. What it returns and the status of its response decide what is kept:
//
//   - nil, and a status below 500: the rows and the response are committed, and every retry gets
//     this response. That includes a status like 404, so check the request before you write.
//   - [once.Refuse]: the rows are rolled back. The refusal is stored, and every retry gets status
//     409 with the error's text.
//   - Any other error, a status of 500 or more, or a panic: everything is rolled back, and a retry
//     runs handle again. The client gets your response if its status is 500 or more, and otherwise
//     status 503. It does not get the error's text, which is logged.
//
// handle can run again, for example after a deadlock. Each run gets the whole body and an empty
// response, and only one run is committed. The response is sent after the commit, so Flush and
// Hijack are not available. Its body can have about 750 KiB: it is stored as JSON, of at most
// [once.MaxAnswerBytes]. A larger response is rolled back, and the client gets status 500.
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
	if o.MaxBodyBytes <= 0 {
		o.MaxBodyBytes = 1 << 20
	}
	return &handler[T]{db: db, handle: handle, o: o}
}

type handler[T once.Tx] struct {
	db     once.Database[T]
	handle func(w http.ResponseWriter, r *http.Request, tx T) error
	o      Options
	inUse  sync.Map // the messages that are being handled, as messageID
}

type messageID struct{ handler, id string }

func (h *handler[T]) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	id, p := h.o.messageID(r)
	var body []byte
	if p == nil && r.Body != nil { // http.NewRequest leaves it nil
		body, p = readBody(http.MaxBytesReader(w, r.Body, h.o.MaxBodyBytes))
	}
	if p != nil {
		p.response(h.o.DocsURL).send(w)
		return
	}
	c, err := identifyContent(r, body)
	if err != nil {
		h.logFailure(r.Context(), id, err)
		failed.response(h.o.DocsURL).send(w)
		return
	}
	h.respond(r, id, c).send(w)
}

// respond returns the response to a request. When it returns, the key is not in use any more, so
// a client that has a response can send the request again at once.
func (h *handler[T]) respond(r *http.Request, id messageID, c content) response {
	if _, inUse := h.inUse.LoadOrStore(id, true); inUse {
		return keyInUse.response(h.o.DocsURL)
	}
	defer h.inUse.Delete(id)

	var last *recorder // of the handler's last run; nil if it does not run
	message := once.Message{Handler: id.handler, ID: id.id, Body: fingerprint(r, c.identity), PublishedNow: true}
	stored, err := once.Do(r.Context(), h.db, message, func(ctx context.Context, tx T) (response, error) {
		last = &recorder{header: http.Header{}}
		run := r.Clone(ctx)
		run.Body = io.NopCloser(bytes.NewReader(c.body))
		if r.MultipartForm == nil { // otherwise the files belong to whoever has parsed the form
			defer removeUploads(run)
		}
		last.err = h.handle(last, run, tx)
		last.WriteHeader(http.StatusOK) // if the handler has not written a status
		if last.err == nil && last.sent.Status >= 500 {
			last.err = fmt.Errorf("the response has status %d", last.sent.Status)
		}
		return last.sent.storable(), last.err
	})
	ran := last != nil && last.sent.Run == stored.Run
	_, isRefusal := errors.AsType[*once.RefusedError](err)
	isReplay := err == nil && !ran || isRefusal && last == nil
	switch {
	case isReplay && c.uncertain:
		h.logFailure(r.Context(), id, errors.New("a retry has no length and no body: middleware that reads the body must put it back"))
		return lengthRequired.response(h.o.DocsURL)
	case err != nil:
		return h.failure(r.Context(), id, last, err)
	case ran:
		return last.sent // with the headers that are not stored
	}
	stored.Header.Set(replayedHeader, "true")
	return stored
}

// removeUploads deletes the temporary files of a request's copy. net/http knows only those of the original.
func removeUploads(r *http.Request) {
	if r.MultipartForm != nil {
		_ = r.MultipartForm.RemoveAll() // as in net/http, the response does not depend on it
	}
}

func (h *handler[T]) logFailure(ctx context.Context, id messageID, err error) {
	cmp.Or(h.o.Logger, slog.Default()).WarnContext(ctx, "idempotency: a request failed", "handler", id.handler, "error", err)
}

// failure returns the response for an error of once.Do.
func (h *handler[T]) failure(ctx context.Context, id messageID, last *recorder, err error) response {
	if _, reused := errors.AsType[*once.IDConflictError](err); reused {
		return keyReused.response(h.o.DocsURL)
	}
	if refusal, ok := errors.AsType[*once.RefusedError](err); ok {
		p := refused
		p.Detail = refusal.Reason
		res := p.response(h.o.DocsURL)
		if last == nil {
			res.Header.Set(replayedHeader, "true")
		}
		return res
	}
	_, ofHandler := errors.AsType[*once.HandlerError](err)
	if !ofHandler && errors.Is(err, once.ErrErased) {
		return responseErased.response(h.o.DocsURL)
	}
	h.logFailure(ctx, id, err)
	switch {
	case ofHandler && last.sent.Status >= 500:
		return last.sent
	case ofHandler && last.err == nil: // the handler has succeeded, and once.Do can't store its response
		return responseTooLarge.response(h.o.DocsURL)
	case errors.Is(err, countersign.ErrRefused):
		return failed.response(h.o.DocsURL)
	}
	return unavailable.response(h.o.DocsURL)
}

const maxKeyBytes = 255

// validKey matches a String of RFC 9651, or a key without quotes. Such a key has no comma, because
// a proxy joins two headers with one.
var validKey = regexp.MustCompile(`^(?:"((?:[ !#-\[\]-~]|\\["\\])+)"|([!#-+\--~]+))$`)

// messageID returns the identity of the request: its route, its caller, and the caller's key.
func (o *Options) messageID(r *http.Request) (messageID, *problem) {
	var caller, key string
	if o.Caller != nil {
		if caller = o.Caller(r); caller == "" {
			return messageID{}, &callerUnknown
		}
	}
	switch fields := r.Header.Values("Idempotency-Key"); {
	case len(fields) == 0 && o.KeyOptional:
		key = rand.Text() // so the request can be repeated if the outcome of its commit is unknown
	case len(fields) == 0:
		return messageID{}, &keyMissing
	default:
		if match := validKey.FindStringSubmatch(fields[0]); match != nil && len(fields) == 1 {
			key = strings.NewReplacer(`\\`, `\`, `\"`, `"`).Replace(match[1]) + match[2]
		}
		if key == "" || len(key) > maxKeyBytes {
			return messageID{}, &keyMalformed
		}
	}
	// The quotes show where the caller ends, whatever the caller and the key contain.
	id := strconv.Quote(caller) + " " + key
	if r.Pattern == "" { // then there can be any number of paths: too many for the names of handlers
		return messageID{r.Method, shorten(id + " " + r.URL.EscapedPath())}, nil
	}
	return messageID{shorten(r.Method + " " + strings.TrimPrefix(r.Pattern, r.Method+" ")), shorten(id)}, nil
}

// shorten replaces what is too long for an identity by its hash.
func shorten(identity string) string {
	if len(identity) <= countersign.MaxIdentityBytes {
		return identity
	}
	return fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(identity)))
}

func readBody(from io.Reader) ([]byte, *problem) {
	body, err := io.ReadAll(from)
	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		return nil, &bodyTooLarge
	}
	if err != nil {
		return nil, &bodyUnreadable
	}
	return body, nil
}

// fingerprint returns all that has to be the same in a retry. The URL is the one that the client
// has sent, before http.StripPrefix and the like.
func fingerprint(r *http.Request, body []byte) []byte {
	url := cmp.Or(r.RequestURI, r.URL.RequestURI())
	return append(fmt.Appendf(nil, "%q %q\n", url, r.Header.Get("Content-Type")), body...)
}
