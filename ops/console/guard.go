package console

import (
	"net/http"
	"net/url"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
)

// maxFormBytes is also the default limit of nginx.
const maxFormBytes = 1 << 20

// maxValueFormBytes has room for the largest result or signal. A browser sends up to three bytes for each of its bytes.
const maxValueFormBytes = 3*flowstore.MaxValueBytes + 64<<10

const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"form-action 'self'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"

func setSafetyHeaders(h http.Header) {
	h.Set("Content-Security-Policy", contentSecurityPolicy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("X-Frame-Options", "DENY")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Referrer-Policy", "same-origin") // with no-referrer, browsers would send "Origin: null"
	h.Set("Cache-Control", "no-store")
}

// authenticate returns the operator of a request. If there is none, it answers the request.
func (h *handler) authenticate(w http.ResponseWriter, r *http.Request) (Operator, bool) {
	operator, err := h.options.Authenticate(r)
	if err == nil && countersign.CheckIdentity("operator", operator.Name) == nil {
		return operator, true
	}
	if h.options.Unauthenticated != nil { // it can be a page of the application, with a policy of its own
		w.Header().Set("Cache-Control", "no-store")
		h.options.Unauthenticated.ServeHTTP(w, r)
		return Operator{}, false
	}
	text := "Sign in to use this console."
	if err == nil {
		text += " Options.Authenticate has returned no valid name for you."
	} else {
		text += " If you were signed in, your login has ended."
	}
	if !isRead(r) {
		text += " This request has changed nothing."
	}
	setSafetyHeaders(w.Header())
	http.Error(w, text, http.StatusUnauthorized)
	return Operator{}, false
}

func isRead(r *http.Request) bool { return r.Method == http.MethodGet || r.Method == http.MethodHead }

// isSameOrigin reports whether a request comes from a page of the same origin. Unlike [http.CrossOriginProtection], it refuses a
// request that does not say where it comes from, and knows proxies that replace Host.
func isSameOrigin(r *http.Request) bool {
	if site := r.Header.Get("Sec-Fetch-Site"); site != "" { // browsers send it only over HTTPS and to loopback
		return site == "same-origin"
	}
	origin, err := url.Parse(r.Header.Get("Origin"))
	if err != nil || origin.Host == "" {
		return false
	}
	// A page of another origin can set this header only after a preflight request, which the console refuses.
	forwarded, _, _ := strings.Cut(r.Header.Get("X-Forwarded-Host"), ",")
	return strings.EqualFold(origin.Host, r.Host) || strings.EqualFold(origin.Host, strings.TrimSpace(forwarded))
}
