package console

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/ops/internal/viewer"
	"github.com/countersign/countersign/store"
)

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
