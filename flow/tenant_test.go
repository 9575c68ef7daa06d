package flow_test

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	tenantsCheckout = defineCheckout[string](flow.Options{PerTenant: true})
	tenantsPart     = flow.Define[string, string]("part", flow.Options{PerTenant: true})
)

func tenant(name string) countersign.Namespace {
	return countersign.Namespace{EventStore: "default", Name: name}
}

func (w *world) in(name string) context.Context {
	return countersign.WithTenant(w.t.Context(), tenant(name))
}

func (w *world) newWorkerOfAllTenants() (*occurrence.Worker, *bytes.Buffer) {
	var log bytes.Buffer
	options := occurrence.WorkerOptions{Logger: slog.New(slog.NewTextHandler(&log, nil))}
	return occurrence.NewWorker(w.db, countersign.Scope{EventStore: "default"}, options), &log
}

func TestEachCallOfAFlowPerTenantNeedsItsTenant(t *testing.T) {
	w := newWorld(t)
	progress := flow.NewStatus[string]()
	worker, _ := w.newWorkerOfAllTenants()
	tenantsCheckout.Handle(worker, func(f *flow.Run, input string) (string, error) {
		progress.Set(f, input)
		return settled.Await(f, "wait", 0)
	})
	options := &occurrence.RecordOptions{ID: "order", UniqueKey: "key"}
	for _, name := range []string{"acme", "globex"} {
		_, err := tenantsCheckout.Start(w.in(name), w.db, name, options)
		require.NoError(t, err)
	}
	w.work(worker)

	ref := tenantsCheckout.Ref("order")
	second := func(_ any, err error) error { return err }
	third := func(_, _ any, err error) error { return err }
	ctx := t.Context()
	for call, err := range map[string]error{
		"Start":     second(tenantsCheckout.Start(ctx, w.db, "", options)),
		"Find":      second(tenantsCheckout.Find(ctx, w.db, "key", nil)),
		"Configure": tenantsCheckout.Configure(ctx, w.db, occurrence.ConfigureTrigger{LiveLeases: 1}),
		"Wait":      second(ref.Wait(ctx, w.db)),
		"Result":    third(ref.Result(ctx, w.db)),
		"Read":      third(ref.In(countersign.Scope{}).Read(ctx, w.db)),
		"Cancel":    ref.Cancel(ctx, w.db, ""),
		"Send":      settled.Send(ctx, w.db, ref, ""),
		"Status":    second(progress.Read(ctx, w.db, ref)),
	} {
		assert.ErrorIs(t, err, countersign.ErrMalformed, call)
		assert.ErrorContains(t, err, `flow "checkout" has PerTenant`, call)
	}

	status, err := progress.Read(w.in("globex"), w.db, ref)
	require.NoError(t, err)
	assert.Equal(t, "globex", status)
	found, err := tenantsCheckout.Find(w.in("acme"), w.db, "key", nil)
	require.NoError(t, err)
	require.NoError(t, settled.Send(w.in("globex"), w.db, found, "paid"), "a Ref that was found keeps its queue")
	require.NoError(t, ref.Cancel(w.in("globex"), w.db, ""))
	w.work(worker)

	result, err := ref.In(tenant("acme").Scope()).Wait(w.in("globex"), w.db)
	require.NoError(t, err)
	assert.Equal(t, "paid", result)
	_, err = ref.Wait(w.in("globex"), w.db)
	assert.ErrorIs(t, err, flow.ErrCancelled)
	_, _, err = ref.Read(w.in("initech"), w.db)
	assert.ErrorAs(t, err, new(*flow.UnknownError))
}

func TestChildPerTenantNeedsATenantsQueue(t *testing.T) {
	for name, c := range map[string]struct {
		parent *flow.Flow[string, string]
		scope  countersign.Scope
		want   flow.State
	}{
		"shared parent":                   {checkout, countersign.DefaultScope(), flow.Stuck},
		"parent of the application":       {checkout, countersign.Application("default"), flow.Stuck},
		"ordinary parent of a tenant":     {checkout, tenant("acme").Scope(), flow.Completed},
		"parent that has named its queue": {tenantsCheckout, countersign.DefaultScope(), flow.Completed},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			worker, _ := w.newWorkerOfAllTenants()
			c.parent.Handle(worker, func(f *flow.Run, _ string) (string, error) {
				_, err := flow.All(f, "parts", tenantsPart, []string{"a"}, strings.ToUpper)
				return "", err
			})
			tenantsPart.Handle(worker, func(f *flow.Run, _ string) (string, error) { return flow.Step(f, "do", w.book("part")) })
			ref, err := c.parent.Start(w.in("acme"), w.db, "", &occurrence.RecordOptions{Scope: c.scope})
			require.NoError(t, err)
			w.work(worker)

			state, reason, err := ref.Read(t.Context(), w.db)
			require.NoError(t, err)
			require.Equal(t, c.want, state, reason)
			if c.want == flow.Stuck {
				assert.Contains(t, reason, `flow "part" has PerTenant`)
				w.requireBooked()
			}
		})
	}
}

func TestLinesAboutAFlowNameItsTenant(t *testing.T) {
	w := newWorld(t)
	worker, log := w.newWorkerOfAllTenants()
	checkout.Handle(worker, func(*flow.Run, string) (string, error) { return "", errDeclined })
	w.start()
	w.work(worker)
	require.Contains(t, log.String(), "a flow has failed")
	assert.NotContains(t, log.String(), "tenant=")

	_, err := tenantsCheckout.Start(w.in("acme"), w.db, "", nil)
	require.NoError(t, err)
	w.work(worker)
	assert.Contains(t, log.String(), "tenant=acme")
}
