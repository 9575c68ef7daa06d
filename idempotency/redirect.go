package idempotency

import (
	"net/http"
	"net/url"
	"path"
)

// isRouterRedirect reports whether a run has only sent the client to another URL. The client repeats its
// request there with the same key, which therefore must not be used up.
//
// A redirect that reports a result, as a 303 after a form does, is a response like any other.
func (r *run) isRouterRedirect() bool {
	hasWrittenNothing := r.isChain && !r.isTxUsed.Load()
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
