package idempotency

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"path"

	"github.com/countersign/countersign/once"
)

// isRouterRedirect reports whether a run has only sent the client to another URL. The client repeats its
// request there with the same key, which therefore must not be used up.
//
// A redirect that reports a result, as a 303 after a form does, is a response like any other.
func (r *run) isRouterRedirect() bool {
	hasWrittenNothing := r.isChain && !r.mayHaveWritten()
	switch r.sent.Status {
	case http.StatusTemporaryRedirect, http.StatusPermanentRedirect:
		return hasWrittenNothing || r.correctsPath()
	case http.StatusMovedPermanently: // some clients go on with GET, so it can report a result
		return hasWrittenNothing && r.correctsPath()
	}
	return false
}

// correctsPath reports whether the response leads to the request's path with other slashes or dots.
func (r *run) correctsPath() bool {
	target, err := url.Parse(r.sent.Header.Get("Location"))
	return err == nil && target.Path != r.path && path.Clean(target.Path) == path.Clean(r.path)
}

// A retry begins at the first URL again. If both URLs have one pattern, the key then belongs to the second, and
// the retry looks like another request. We can't ask the router, because that may run a handler. So the redirect
// is stored beside the key, and is looked up only for a request that would otherwise be refused.

// redirectKey returns the identity of the request's redirect. It is stored format.
func (x *exchange[T]) redirectKey() once.Key {
	id := fmt.Sprintf("%s redirected %x", x.id.id, sha256.Sum256(fingerprint(x.r, "", nil)))
	return once.Key{Handler: x.r.Method, ID: shorten(id), PublishedNow: true}
}

// storeRedirect stores the response of the last run, which is a router's redirect, and returns it.
func (x *exchange[T]) storeRedirect() response {
	if x.r.Pattern == "" { // each path has keys of its own
		return x.last.sent
	}
	key := x.redirectKey()
	err := x.db.InTx(x.context(), func(ctx context.Context, tx T) error {
		if known, err := tx.LockMessage(ctx, key); known != nil || err != nil {
			return err
		}
		return tx.RecordAnswer(ctx, once.Record{Key: key, Answer: x.last.sent.encode("")})
	})
	if err != nil {
		return x.failure(err)
	}
	return x.last.sent
}

// responseToReusedKey returns the redirect that the request has got before, or else the problem "key-reused".
func (x *exchange[T]) responseToReusedKey() response {
	var record *once.Record
	err := x.db.InTx(x.r.Context(), func(ctx context.Context, tx T) (err error) {
		record, err = tx.LockMessage(ctx, x.redirectKey())
		return err
	})
	var redirect response
	switch {
	case err != nil:
		return x.failure(err)
	case record == nil:
		return keyReused.response(x.o.DocsURL)
	case json.Unmarshal(record.Answer, &redirect) != nil:
		return responseErased.response(x.o.DocsURL)
	}
	return redirect
}
