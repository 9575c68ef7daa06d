package inspector

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// ReadSettings implements [inspect.Reader].
func (in *inspector) ReadSettings(ctx context.Context, scopes []countersign.Scope) ([]inspect.TriggerSettings, error) {
	keys, err := in.keysOf(ctx, scopes)
	if err != nil {
		return nil, err
	}
	var all []inspect.TriggerSettings
	for some := range slices.Chunk(keys, table.PageRows) {
		read := table.Find(jobqueue.QueueTriggersOf)
		for _, key := range some {
			read.Add(schema.QueueTriggerRow{Queue: key})
		}
		if err := in.db.Read(ctx, &read.Read); err != nil {
			return nil, err
		}
		for row := range read.Each {
			settings := inspect.TriggerSettings{Scope: in.scopes[row.Queue], Trigger: row.Trigger, Stored: row.Settings}
			settings.IsRateLimitRemoved = row.ProgramDefined() == jobqueue.RateLimitRemoved
			overrides := row.Overrides()
			settings.IsConcurrencyOverridden = overrides.LiveLeases
			settings.IsRateLimitOverridden = overrides.RateLimit
			settings.Program = row.WithoutOverrides().Settings
			if jobqueue.IsTenant(settings.Scope) {
				own := jobqueue.TenantSettingsOf(row.WithoutOverrides())
				settings.IsTenantsConcurrency = own.LiveLeases != 0 && own.LiveLeases == settings.Program.LiveLeases
				settings.IsTenantsRateLimit = own.RateLimit != nil && *own.RateLimit == settings.Program.RateLimit
			}
			if jobqueue.HasDefinition(row) {
				settings.Code = new(row.Definition())
			}
			all = append(all, settings)
		}
	}
	return all, nil
}
