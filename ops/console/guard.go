package console

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/ops/internal/viewer"
	"github.com/countersign/countersign/store"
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

var errWrongPassword = errors.New("console: the password is wrong")

// BasicAuth returns options with which the browser asks for a name and a password. Whoever knows the password may see
// everything and act, and the audit log has the name that they have entered. [New] refuses the options of an empty password.
// They may neither erase nor change limits, unless you add [Options.AllowErase] or [Options.AllowLimits]:
//
//	console.New(db, console.BasicAuth(password).AllowErase())
//
// The browser sends the password with each request, so serve the console on localhost, in a private network, or with TLS. To give
// people different rights, set [Options].Authenticate yourself.
func BasicAuth(password string) Options {
	if password == "" {
		return Options{}
	}
	want := sha256.Sum256([]byte(password)) // hashes have one length, so the comparison does not tell that of the password
	return Options{
		Authenticate: func(r *http.Request) (Operator, error) {
			name, entered, _ := r.BasicAuth()
			got := sha256.Sum256([]byte(entered))
			if subtle.ConstantTimeCompare(got[:], want[:]) != 1 {
				return Operator{}, errWrongPassword
			}
			return Operator{Name: name, MayAct: true, MaySeePayloads: true}, nil
		},
		Unauthenticated: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("WWW-Authenticate", `Basic realm="countersign", charset="UTF-8"`)
			http.Error(w, "Sign in with your name and the console's password.", http.StatusUnauthorized)
		}),
	}
}

// AllowErase returns options in which each operator who may act also has [Operator].MayErase. Call it after Authenticate is set.
func (o Options) AllowErase() Options {
	return o.grant(func(operator *Operator) { operator.MayErase = true })
}

// AllowLimits returns options in which each operator who may act also has [Operator].MayChangeLimits. Call it after Authenticate is set.
func (o Options) AllowLimits() Options {
	return o.grant(func(operator *Operator) { operator.MayChangeLimits = true })
}

func (o Options) grant(addRight func(*Operator)) Options {
	authenticate := o.Authenticate
	if authenticate == nil { // New refuses these options
		return o
	}
	o.Authenticate = func(r *http.Request) (Operator, error) {
		operator, err := authenticate(r)
		if err == nil && operator.MayAct {
			addRight(&operator)
		}
		return operator, err
	}
	return o
}

var (
	errNotForTenants = &problem{
		status: http.StatusForbidden, Icon: "lock", Title: "This console shows only one tenant",
		Text: "This page is about all tenants. Nothing was changed.", Buttons: toOverview,
	}
	errHiddenQueues = &problem{
		status: http.StatusInternalServerError, Icon: "lock", Title: "This console is not set up safely",
		Text: "It shows and changes nothing, because its store is a wrapper whose ListQueues leaves out a queue.",
		Hints: []string{
			"A wrapper can't hide all records of other tenants. Pass the whole store to console.New, and set Options.Tenant.",
		},
	}
)

// shownTo returns the store as a request may see it. If the request has no tenant but needs one, it is answered.
func (h *handler) shownTo(w http.ResponseWriter, r *http.Request) (*viewer.Console, bool) {
	shown := &viewer.Console{Backend: h.db, Carrier: port.Pass(h.db)}
	if h.options.Tenant == nil {
		return shown, true
	}
	tenant := h.options.Tenant(r)
	if countersign.CheckIdentity("tenant", tenant) != nil {
		http.Error(w, "You may not use this console, because Options.Tenant has returned no valid tenant for you.", http.StatusForbidden)
		return nil, false
	}
	shown.Tenant = tenant
	if showsOwner := h.options.ShowsOwner; showsOwner != nil {
		shown.ShowsOwner = func(owner string) bool { return showsOwner(tenant, owner) }
	}
	return shown, true
}

// hasTenant reports whether the request is limited to one tenant.
func (s operatorStore) hasTenant() bool { return s.shown.Tenant != "" }

// checkQueues refuses a wrapper that hides queues. Each request calls it, because the second tenant can come at any
// time, and a wrapper can decide by the request's context.
func (s operatorStore) checkQueues(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	err := viewer.CheckQueues(ctx, s.db)
	if errors.Is(err, viewer.ErrHiddenQueues) {
		return errHiddenQueues
	}
	return err
}

// hidesQueues is the same check before the first request. It is false if the store does not answer.
func hidesQueues(db store.Backend, timeout time.Duration) bool {
	defer func() { _ = recover() }() // a wrapper can rely on a value in the context of a request
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return errors.Is(viewer.CheckQueues(ctx, db), viewer.ErrHiddenQueues)
}
