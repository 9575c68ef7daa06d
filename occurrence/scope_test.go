package occurrence_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var acmeOfShop = countersign.Namespace{EventStore: "shop", Name: "acme"}

func TestEachCallOfAKindTakesItsQueue(t *testing.T) {
	globex := countersign.Namespace{EventStore: "shop", Name: "globex"}.Scope()
	for name, c := range map[string]struct {
		isPerTenant bool
		tenant      countersign.Namespace
		named, want countersign.Scope // want is zero if the calls are refused
	}{
		"from the context":          {isPerTenant: true, tenant: acmeOfShop, want: acmeOfShop.Scope()},
		"a scope comes first":       {isPerTenant: true, tenant: acmeOfShop, named: globex, want: globex},
		"the default queue by name": {isPerTenant: true, named: countersign.DefaultScope(), want: countersign.DefaultScope()},
		"neither":                   {isPerTenant: true},
		"an invalid tenant":         {isPerTenant: true, tenant: countersign.Namespace{Name: "acme"}},
		"an ordinary kind":          {tenant: acmeOfShop, want: countersign.DefaultScope()},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, db := countersign.WithTenant(t.Context(), c.tenant), countersigntest.Memory(t).Open()
			kind := occurrence.Define[int]("remind", occurrence.JobOptions{PerTenant: c.isPerTenant})
			ref := kind.Ref("1").In(c.named)
			second := func(_ any, err error) error { return err }
			errs := []error{
				second(kind.Record(ctx, db, 1, &occurrence.RecordOptions{ID: "1", UniqueKey: "key", Scope: c.named})),
				second(kind.RecordAll(ctx, db, []int{2, 3}, &occurrence.RecordOptions{Scope: c.named})),
				second(kind.Find(ctx, db, "key", &occurrence.FindOptions{Scope: c.named})),
				second(ref.Read(ctx, db)),
				ref.Cancel(ctx, db, ""),
				kind.Schedule(ctx, db, "@daily", 4, &occurrence.ScheduleOptions{ID: "kept", Scope: c.named}),
				kind.Schedule(ctx, db, "@hourly", 5, &occurrence.ScheduleOptions{ID: "removed", Scope: c.named}),
				kind.Unschedule(ctx, db, &occurrence.ScheduleOptions{ID: "removed", Scope: c.named}),
				kind.Configure(ctx, db, occurrence.ConfigureTrigger{AttemptLimit: 3, Scope: c.named}),
			}
			if c.want == (countersign.Scope{}) {
				for i, err := range errs {
					assert.ErrorIs(t, err, countersign.ErrMalformed, "call %d", i)
				}
				return
			}
			require.NoError(t, errors.Join(errs...))
			assert.Equal(t, occurrence.Cancelled, countersigntest.Jobs[int](t, db, "remind", 3, c.want)[0].State)
			schedules, err := db.ListSchedules(ctx, c.want)
			require.NoError(t, err)
			assert.Len(t, schedules, 1)
			settings, err := db.ConfigureTrigger(ctx, occurrence.ConfigureTrigger{Scope: c.want, Trigger: "remind"})
			require.NoError(t, err)
			assert.Equal(t, 3, settings.AttemptLimit)
		})
	}
}

func TestConfigureOfAKindRefusesAnotherTrigger(t *testing.T) {
	kind := occurrence.Define[int]("remind", occurrence.JobOptions{})
	err := kind.Configure(t.Context(), countersigntest.Memory(t).Open(), occurrence.ConfigureTrigger{Trigger: "mail"})
	assert.ErrorIs(t, err, countersign.ErrMalformed)
}

func TestHandlerHasOnlyTheTenantOfItsQueue(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	ctx := countersign.WithTenant(t.Context(), acmeOfShop)
	var log bytes.Buffer
	options := occurrence.WorkerOptions{Concurrency: 1, Logger: slog.New(slog.NewTextHandler(&log, nil))}
	worker := occurrence.NewWorker(db, countersign.Scope{EventStore: "shop"}, options)
	kind := occurrence.Define[string]("remind", occurrence.JobOptions{PerTenant: true, Attempts: 1})
	seen := map[string]countersign.Namespace{}
	kind.Handle(worker, func(ctx context.Context, name string, _ occurrence.Claimed) error {
		seen[name], _ = countersign.TenantOf(ctx)
		return errors.New("broken-" + name)
	})
	for name, scope := range map[string]countersign.Scope{"own": {}, "shared": countersign.Application("shop")} {
		_, err := kind.Record(ctx, db, name, &occurrence.RecordOptions{Scope: scope})
		require.NoError(t, err)
	}
	_, err := worker.RunDue(ctx)
	require.NoError(t, err)

	assert.Equal(t, map[string]countersign.Namespace{"own": acmeOfShop, "shared": {}}, seen)
	require.Contains(t, log.String(), "is quarantined")
	for line := range strings.Lines(log.String()) {
		assert.Equal(t, strings.Contains(line, "broken-own"), strings.Contains(line, "tenant=acme"), line)
	}
}
