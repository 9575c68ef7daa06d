package console_test

import (
	"context"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func storyOf(s countersign.Subject) string {
	return "?page=story&subject=" + url.QueryEscape(string(s))
}

// tenantClient has all rights in the console of a tenant, whose owners begin with its name.
func tenantClient(t *testing.T, db store.Backend, tenant string) client {
	t.Helper()
	handler, err := console.New(db, console.Options{
		Authenticate: func(*http.Request) (console.Operator, error) { return superuser, nil },
		Tenant:       func(*http.Request) string { return tenant },
		ShowsOwner:   func(tenant, owner string) bool { return strings.HasPrefix(owner, tenant+"/") },
		Timeout:      time.Minute,
	})
	require.NoError(t, err)
	return client{t: t, handler: handler, base: "http://shop.example/"}
}

func TestTenantHasPagesOnlyForItsOwnRecords(t *testing.T) {
	m := newMarket(t)
	other := tenantClient(t, m.db, shownTenant)
	own := tenantClient(t, m.db, hiddenTenant)
	for class, subjects := range m.subjects {
		for _, subject := range subjects {
			assert.Equal(t, http.StatusNotFound, other.get(storyOf(subject)).status, subject)
			isOwn := class == private && !strings.HasSuffix(string(subject), "-owner") // its owners lack the prefix
			assert.Equal(t, isOwn, own.get(storyOf(subject)).status == http.StatusOK, subject)
		}
	}
	for _, page := range []string{"processes", "storage", "named-limits", "erase-subject"} {
		assert.Equal(t, http.StatusForbidden, own.get("?page="+page).status, page)
	}
	log := other.get("?page=audit").text()
	assert.Contains(t, log, "acme-private-cancelled")
	assert.Contains(t, log, "export")
}

func TestTenantGetsNoLinkToAPageOfAllTenants(t *testing.T) {
	db := memory.New()
	enqueueFor(t, db, "acme")
	own := tenantClient(t, db, "acme")
	for _, link := range []string{"?page=overview", "?page=erase", "?page=search&q=acme/customer-7"} {
		assert.NotRegexp(t, `page=(processes|storage|named-limits|erase-subject)`, own.get(link).html, link)
	}
	assert.Contains(t, own.get("?page=overview").text(), "no listed process")
	assert.Contains(t, own.get("?page=search&q=acme/customer-7").text(), "does not search for data subjects")
}

func TestRequestWithoutATenantIsRefused(t *testing.T) {
	assert.Equal(t, http.StatusForbidden, tenantClient(t, memory.New(), "").get("").status)

	o := console.BasicAuth("secret")
	o.ShowsOwner = func(string, string) bool { return false }
	_, err := console.New(memory.New(), o)
	require.ErrorIs(t, err, countersign.ErrMalformed)
}

// onlyAcme leaves the other tenants out of the queues.
type onlyAcme struct{ store.Wrapper }

func (w onlyAcme) ListQueues(ctx context.Context) ([]countersign.Scope, error) {
	all, err := w.Wrapper.ListQueues(ctx)
	return slices.DeleteFunc(all, func(s countersign.Scope) bool { return s.Namespace != "acme" }), err
}

func TestWrapperThatHidesAQueueIsRefused(t *testing.T) {
	db := memory.New()
	enqueueFor(t, db, "acme")
	c := newClient(t, onlyAcme{store.Wrap(db)}, "ann")
	form := c.get("?page=bulk&action=cancel&kind=job&state=waiting")
	require.Equal(t, http.StatusOK, form.status)

	enqueueFor(t, db, "globex")
	for _, refused := range []page{c.get(""), c.get("?page=audit"), form.submit("reason", "obsolete")} {
		assert.Equal(t, http.StatusInternalServerError, refused.status)
		assert.Contains(t, refused.text(), "Options.Tenant")
	}
	assert.Len(t, listAll(t, db, ops.Filter{State: occurrence.Waiting}), 2)

	_, err := console.New(onlyAcme{store.Wrap(db)}, console.BasicAuth("secret"))
	require.ErrorIs(t, err, countersign.ErrMalformed)
	assert.ErrorContains(t, err, "Options.Tenant")
}

// growing gets a new tenant after each listing of its queues.
type growing struct {
	store.Wrapper
	grow func()
}

func (g growing) ListQueues(ctx context.Context) ([]countersign.Scope, error) {
	defer g.grow()
	return g.Wrapper.ListQueues(ctx)
}

func TestNewQueueDoesNotLookHidden(t *testing.T) {
	db := memory.New()
	tenants := 0
	c := newClient(t, growing{store.Wrap(db), func() {
		tenants++
		enqueueFor(t, db, strconv.Itoa(tenants))
	}}, "ann")
	assert.Equal(t, http.StatusOK, c.get("").status)
}

// erasing has unfinished erasures of both tenants, and of an owner of each.
type erasing struct{ store.Wrapper }

func (erasing) ListErasures(context.Context) ([]retention.Erasure, error) {
	return []retention.Erasure{
		{Namespace: countersign.Namespace{EventStore: "shop", Name: "acme"}}, {Owner: "acme/order-1"},
		{Namespace: countersign.Namespace{EventStore: "shop", Name: "zork/eu"}}, {Owner: "zork/order-1"},
	}, nil
}

func TestOverviewHasOnlyTheErasuresOfItsTenant(t *testing.T) {
	overview := tenantClient(t, erasing{store.Wrap(memory.New())}, "acme").get("")
	assert.Contains(t, overview.text(), "namespace/shop/acme")
	assert.Contains(t, overview.text(), "order-1")
	assert.NotContains(t, overview.html, "zork")
}

func TestHiddenDefaultTenantHasNoLimitsToChange(t *testing.T) {
	db := memory.New()
	_, err := occurrence.Define[int]("invoice", occurrence.JobOptions{}).Record(t.Context(), db, 1, nil)
	require.NoError(t, err)
	const link = "?page=limits&subject=trigger/default/default/invoice"
	assert.Equal(t, http.StatusOK, clientOf(t, db, superuser).get(link).status)
	assert.Equal(t, http.StatusNotFound, tenantClient(t, db, "acme").get(link).status)
}

func TestTenantResolvesOnlyItsOwnCalls(t *testing.T) {
	m := newMarket(t)
	calls := ops.Filter{Kind: countersign.DeliverySubject, State: "effect_indeterminate"}
	require.Len(t, listAll(t, m.db, calls), 4)
	tenantClient(t, m.db, shownTenant).get("?page=list&kind=delivery").click("None happened").submit("reason", "asked the bank")
	left := listAll(t, m.db, calls)
	require.Len(t, left, 2)
	for _, call := range left {
		assert.Contains(t, call.Title, hiddenTenant)
	}
}

func TestErasureTakesTheTenantsEffectOfAHiddenOwner(t *testing.T) {
	db := memory.New()
	worker := occurrence.NewWorker(db, queueOf(shownTenant), occurrence.WorkerOptions{})
	reserve := occurrence.Define[string]("reserve", occurrence.JobOptions{})
	reserve.Handle(worker, func(ctx context.Context, address string, _ occurrence.Claimed) error {
		payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(address)}
		_, err := db.CommitOwner(ctx, durable.Commit{
			Owner: "warehouse", Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(payload),
			Effects: []durable.Intent{{ID: "ship", Kind: "ship", Payload: payload}},
		})
		return err
	})
	options := &occurrence.RecordOptions{ID: "customer-7", Scope: queueOf(shownTenant)}
	_, err := reserve.Record(t.Context(), db, "1 Elm Street", options)
	require.NoError(t, err)
	_, err = worker.RunDue(t.Context())
	require.NoError(t, err)
	enqueueFor(t, db, hiddenTenant)

	c := tenantClient(t, db, shownTenant)
	for _, link := range []string{"?page=erase&id=customer-7", "?page=erase&id=customer-7&scan=yes"} {
		assert.Contains(t, c.get(link).text(), "warehouse ship", link)
	}
}

func TestTenantGetsNoLinkToARequestAndNoAdviceForDevelopers(t *testing.T) {
	s := newJobShop(t)
	ctx := countersign.WithCause(t.Context(), countersign.NewSubject(countersign.MessageSubject, "POST /orders", "key-1"))
	_, err := s.trial.Record(ctx, s.db, "", &occurrence.RecordOptions{ID: "order-1", Scope: queueOf("acme")})
	require.NoError(t, err)
	require.NoError(t, relay.Send(ctx, s.db, relay.Message{Kind: "paid", Key: "order-1", Tenant: "acme"}))

	for _, p := range tenantClient(t, s.db, "acme").crawl("?page=search&q=order-1") {
		assert.NotEqual(t, http.StatusNotFound, p.status, p.url.String())
	}
	empty := tenantClient(t, s.db, "bolt").get("").text()
	assert.Contains(t, empty, "You have no work here yet")
	assert.NotContains(t, empty, "tx.Record")
}
