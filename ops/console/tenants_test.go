package console_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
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

func TestOnlyTheConsoleLosesRecordsByTheirSubjects(t *testing.T) {
	m := newMarket(t)
	db := oneTenant{store.Wrap(m.db), shownTenant} // it does not filter ListObservers
	c := clientOf(t, db, superuser)
	for _, subject := range m.subjects[private] {
		assert.Equal(t, http.StatusNotFound, c.get(storyOf(subject)).status, subject)
	}
	for _, link := range []string{"", "?page=list&kind=partition", "?page=search&q=zork-private-source"} {
		assert.NotContains(t, c.get(link).html, "zork-private-error", link)
	}
	assert.Contains(t, c.get("?page=list&kind=partition").html, "acme-private-error")

	job := listAll(t, m.db, ops.Filter{Tenant: hiddenTenant, State: occurrence.Quarantined})[0]
	_, err := ops.Show(t.Context(), db, job.Subject, ops.ShowOptions{})
	require.NoError(t, err)
	outcome, err := ops.DoAll(t.Context(), db, ops.Decision{Action: ops.Retry, Operator: "ann", Reason: "fixed"}, []ops.Item{job}, nil)
	require.NoError(t, err)
	assert.Equal(t, 1, outcome.Done)
}

// noJobs refuses to say where a job is.
type noJobs struct{ store.Wrapper }

func (noJobs) FindOccurrences(context.Context, occurrence.FindOccurrences) ([]occurrence.ReadOccurrence, error) {
	return nil, fmt.Errorf("not for operators: %w", countersign.ErrRefused)
}

// noOwners refuses each owner with an error of the library's kind.
type noOwners struct{ store.Wrapper }

func (noOwners) LoadOwner(context.Context, durable.LoadOwner) (durable.Image, error) {
	return durable.Image{}, fmt.Errorf("not for operators: %w", countersign.ErrRefused)
}

func TestStatusQuotesNoHiddenRecord(t *testing.T) {
	m := newMarket(t)
	statusOf := func(db store.Backend) string {
		status, err := ops.Status(t.Context(), db)
		require.NoError(t, err)
		overview, err := ops.ReadOverview(t.Context(), db)
		require.NoError(t, err)
		return fmt.Sprint(status, overview)
	}
	for _, whole := range []store.Backend{m.db, noOwners{store.Wrap(m.db)}, noJobs{store.Wrap(m.db)}} {
		assert.Contains(t, statusOf(whole), "zork-private-error", "%T hides no queue", whole)
	}
	limited := store.Wrap(m.limited())
	for _, db := range []store.Backend{limited, noOwners{limited}, noJobs{limited}} {
		assert.NotContains(t, statusOf(db), "zork-private", "%T", db)
	}
	withProjection := noOwners{store.Wrap(oneTenant{store.Wrap(m.db), shownTenant})}
	assert.Equal(t, http.StatusOK, clientOf(t, withProjection, superuser).get("").status)
}

// erasing has unfinished erasures of both tenants, and of an owner of each.
type erasing struct{ oneTenant }

func (erasing) ListErasures(context.Context) ([]retention.Erasure, error) {
	return []retention.Erasure{
		{Namespace: countersign.Namespace{EventStore: "shop", Name: "acme"}}, {Owner: "acme/order-1"},
		{Namespace: countersign.Namespace{EventStore: "shop", Name: "zork/eu"}}, {Owner: "zork/order-1"},
	}, nil
}

func TestStatusHasOnlyTheErasuresOfShownTenants(t *testing.T) {
	db := memory.New()
	enqueueFor(t, db, "zork/eu")
	for _, owner := range []string{"acme/order-1", "zork/order-1"} {
		event := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("1")}
		_, err := db.CommitOwner(t.Context(), durable.Commit{Owner: owner, Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(event)})
		require.NoError(t, err)
	}
	status, err := ops.Status(t.Context(), erasing{oneTenant{store.Wrap(db), "acme"}})
	require.NoError(t, err)
	var names []string
	for _, b := range status {
		names = append(names, b.Name)
	}
	assert.Equal(t, []string{"namespace/shop/acme", "owner/acme%2Forder-1"}, names)
}

func TestHiddenDefaultTenantHasNoLimitsToChange(t *testing.T) {
	db := memory.New()
	_, err := occurrence.Define[int]("invoice", occurrence.JobOptions{}).Record(t.Context(), db, 1, nil)
	require.NoError(t, err)
	const link = "?page=limits&subject=trigger/default/default/invoice"
	assert.Equal(t, http.StatusOK, clientOf(t, db, superuser).get(link).status)
	assert.Equal(t, http.StatusNotFound, clientOf(t, oneTenant{store.Wrap(db), "acme"}, superuser).get(link).status)
}

func TestTenantResolvesOnlyItsOwnCalls(t *testing.T) {
	m := newMarket(t)
	calls := ops.Filter{Kind: countersign.DeliverySubject, State: "effect_indeterminate"}
	require.Len(t, listAll(t, m.db, calls), 4)
	require.Len(t, listAll(t, m.limited(), calls), 2)
	clientOf(t, m.limited(), superuser).get("?page=list&kind=delivery").click("None happened").submit("reason", "asked the bank")
	left := listAll(t, m.db, calls)
	require.Len(t, left, 2)
	for _, call := range left {
		assert.Contains(t, call.Title, hiddenTenant)
	}
}

func TestSkipAllLeavesAHiddenOwnersMessageWithoutAHiddenQueue(t *testing.T) {
	db := memory.New()
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("1")}
	for _, owner := range []string{"acme/order-1", "globex/order-1"} {
		effects := []durable.Intent{{ID: "ship", Kind: "mail", Payload: payload}}
		_, err := db.CommitOwner(t.Context(), durable.Commit{Owner: owner, Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(payload), Effects: effects})
		require.NoError(t, err)
		claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r"})
		require.NoError(t, err)
		_, err = db.SettleEffects(t.Context(), relay.SettleEffects{Lease: claimed[0].Lease, Failed: "ship", Error: "too large", Park: true})
		require.NoError(t, err)
	}
	result := newClient(t, oneTenant{store.Wrap(db), "acme"}, "ann").get("?page=list&kind=effect").click("Skip all").submit("reason", "obsolete")
	assert.Contains(t, result.text(), "that this console does not show")
	left := listAll(t, db, ops.Filter{Kind: countersign.EffectSubject})
	require.Len(t, left, 1)
	assert.Contains(t, left[0].Subject, "globex")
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

	c := clientOf(t, oneTenant{store.Wrap(db), shownTenant}, superuser)
	for _, link := range []string{"?page=erase&id=customer-7", "?page=erase&id=customer-7&scan=yes"} {
		assert.Contains(t, c.get(link).text(), "warehouse ship", link)
	}
}

// countedListings counts the calls of ListQueues, and can let them fail.
type countedListings struct {
	store.Wrapper
	calls int
	err   error
}

func (c *countedListings) ListQueues(ctx context.Context) ([]countersign.Scope, error) {
	c.calls++
	if c.err != nil {
		return nil, c.err
	}
	return c.Wrapper.ListQueues(ctx)
}

func TestRequestListsTheQueuesOnce(t *testing.T) {
	db := memory.New()
	invoice := occurrence.Define[int]("invoice", occurrence.JobOptions{})
	for n := range 50 { // several batches of a bulk action
		_, err := invoice.Record(t.Context(), db, n, &occurrence.RecordOptions{Scope: queueOf(shownTenant), ID: strconv.Itoa(n)})
		require.NoError(t, err)
	}
	enqueueFor(t, db, hiddenTenant)
	counted := &countedListings{Wrapper: store.Wrap(oneTenant{store.Wrap(db), shownTenant})}
	c := newClient(t, counted, "ann")
	waiting := ops.Filter{Tenant: shownTenant, State: occurrence.Waiting}
	preview := c.get("?page=bulk&action=cancel&kind=job&state=waiting")

	counted.err = errors.New("the directory of tenants is down")
	preview.submit("reason", "obsolete")
	require.Len(t, listAll(t, db, waiting), 50, "a check that fails lets nothing pass")

	counted.err = nil
	counted.calls = 0
	c.get(storyOf(listAll(t, db, waiting)[0].Subject))
	assert.Equal(t, 1, counted.calls, "a timeline")
	counted.calls = 0
	preview.submit("reason", "obsolete")
	assert.Equal(t, 1, counted.calls, "a bulk action")
	assert.Empty(t, listAll(t, db, waiting))
}

func TestSuggestedErasureKeepsAnInvisibleCharacter(t *testing.T) {
	c := clientOf(t, slowQueues{store.Wrap(memory.New())}, superuser)
	assert.Contains(t, c.get("?page=erase&id="+url.QueryEscape("Acme\u00a0Ltd")).text(), `erase -dry-run -id $'Acme\xc2\xa0Ltd'`)
}

// slowQueues makes the search of an erasure too slow for a page.
type slowQueues struct{ store.Wrapper }

func (slowQueues) ListQueues(context.Context) ([]countersign.Scope, error) {
	return nil, context.DeadlineExceeded
}
