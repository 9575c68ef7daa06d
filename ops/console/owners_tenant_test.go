package console_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type oneTenant struct {
	store.Wrapper
	name string
}

func (t oneTenant) ListQueues(ctx context.Context) ([]countersign.Scope, error) {
	all, err := t.Wrapper.ListQueues(ctx)
	return slices.DeleteFunc(all, func(s countersign.Scope) bool { return s.Namespace != t.name }), err
}

func (t oneTenant) LoadOwner(ctx context.Context, req durable.LoadOwner) (durable.Image, error) {
	isOwn := strings.HasPrefix(req.Owner, t.name+"/") // your rule for whose owner it is
	if !isOwn && !strings.HasPrefix(req.Owner, "countersign:outbox:") {
		return durable.Image{}, &durable.UnknownOwnerError{Owner: req.Owner}
	}
	return t.Wrapper.LoadOwner(ctx, req)
}

func TestConsoleOfOneTenantHidesTheOwnersOfOthers(t *testing.T) {
	db := memory.New()
	for _, owner := range []string{"abc/patient-1", "abc/patient-2", "acme/order-1", "acme/order-2", "globex/patient-3"} {
		event := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(`"a private matter"`)}
		_, err := db.CommitOwner(t.Context(), durable.Commit{Owner: owner, Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(event)})
		require.NoError(t, err)
	}
	acme := oneTenant{store.Wrap(db), "acme"}
	c := newClient(t, acme, "ann")
	const list = "?page=list&kind=owner"
	assert.Contains(t, c.get(list).click("acme/order-1").text(), "a private matter")
	assert.NotContains(t, c.get(list).html, "patient")
	for link, secret := range map[string]string{
		"?page=search&q=globex/pat":                      "patient",
		"?page=search&q=globex/patient-3":                "at position",
		"?page=story&subject=owner/globex%252Fpatient-3": "a private matter",
	} {
		assert.Contains(t, newClient(t, db, "ann").get(link).html, secret, link)
		assert.NotContains(t, c.get(link).html, secret, link)
	}
	first, err := ops.List(t.Context(), acme, ops.Filter{Kind: countersign.OwnerSubject, Limit: 1})
	require.NoError(t, err)
	assert.Len(t, first.Items, 1)
	rest, err := ops.List(t.Context(), acme, ops.Filter{Kind: countersign.OwnerSubject, After: first.Next})
	require.NoError(t, err)
	assert.Len(t, rest.Items, 1)
	allowed, err := ops.List(t.Context(), forbidding{acme}, ops.Filter{Kind: countersign.OwnerSubject})
	require.NoError(t, err)
	assert.Len(t, allowed.Items, 2)

	enqueueFor(t, db, "globex")
	assert.NotContains(t, c.get(list).html, "order-1", "a wrapper that hides a queue may have forgotten the owners")
}

// forbidding refuses the owners of other tenants with an error of its own.
type forbidding struct{ oneTenant }

func (f forbidding) LoadOwner(ctx context.Context, req durable.LoadOwner) (durable.Image, error) {
	image, err := f.oneTenant.LoadOwner(ctx, req)
	if err != nil {
		return durable.Image{}, errors.New("forbidden")
	}
	return image, nil
}

func TestOneTenantFindsItsOutboxMessagesByKey(t *testing.T) {
	db := memory.New()
	require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "mail", Key: "order-7", Tenant: "acme", Payload: []byte("1")}))
	enqueueFor(t, db, "acme")
	enqueueFor(t, db, "globex")
	acme := oneTenant{store.Wrap(db), "acme"}
	found, err := ops.Search(t.Context(), acme, "order-7")
	require.NoError(t, err)
	assert.NotEmpty(t, found.Items)
	plan, err := ops.PlanErasure(t.Context(), acme, ops.ErasureQuery{ID: "order-7"})
	require.NoError(t, err)
	assert.NotEmpty(t, plan.Records)
}

func TestEffectOfAHiddenOwnerHasNoPage(t *testing.T) {
	db := memory.New()
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(`"a private matter"`)}
	_, err := db.CommitOwner(t.Context(), durable.Commit{
		Owner: "globex/patient-3", Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(payload),
		Effects: []durable.Intent{{ID: "letter", Kind: "mail", Payload: payload}},
	})
	require.NoError(t, err)
	for _, page := range []string{"?page=story&subject=", "?page=search&q="} {
		link := page + "effect/globex%252Fpatient-3/letter"
		assert.NotContains(t, newClient(t, oneTenant{store.Wrap(db), "acme"}, "ann").get(link).html, "a private matter")
	}
	own := newClient(t, oneTenant{store.Wrap(db), "globex"}, "ann")
	assert.Contains(t, own.get("?page=story&subject=effect/globex%252Fpatient-3/letter").html, "a private matter")
}

func enqueueFor(t *testing.T, db *memory.Store, tenant string) {
	t.Helper()
	options := &occurrence.RecordOptions{Scope: countersign.Namespace{EventStore: "shop", Name: tenant}.Scope()}
	_, err := occurrence.Define[int]("invoice", occurrence.JobOptions{}).Record(t.Context(), db, 1, options)
	require.NoError(t, err)
}
