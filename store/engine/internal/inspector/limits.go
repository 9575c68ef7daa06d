package inspector

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/inspector/waits"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/limits"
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

// No index leads to the full or the paused keys of a limit. So if it has more than sampledKeys, its jobs show the way: a full key has
// jobs that run, and a paused one has the job that was postponed with it.
const (
	sampledKeys    = 2_000
	sampledRunning = occurrence.MaxCount
	sampledLater   = 2_000
)

var limitKeysAfter = table.With(jobqueue.PlacesAfter, table.Show("queue_key number trigger_id phase at limit_key"))

// ReadNamedLimits implements [inspect.Reader].
func (in *inspector) ReadNamedLimits(ctx context.Context, eventStore string) ([]inspect.NamedLimit, error) {
	defined := table.Find(limits.LimitsOf, schema.LimitRow{EventStore: eventStore})
	bound := table.Find(limits.TriggersOf, schema.LimitedTriggerRow{EventStore: eventStore})
	if err := in.db.Read(ctx, &defined.Read, &bound.Read); err != nil {
		return nil, err
	}
	triggers := map[string][]string{}
	for row := range bound.Each {
		for _, name := range row.Limits {
			triggers[name] = append(triggers[name], row.Trigger)
		}
	}
	var all []inspect.NamedLimit
	for row := range defined.Each {
		limit := limits.NamedLimitOf(row)
		limit.Triggers = triggers[row.Name]
		if len(limit.Triggers) > 0 {
			all = append(all, limit)
		}
	}
	return all, nil
}

func limitRowOf(limit inspect.NamedLimit) schema.LimitRow {
	definition := occurrence.LimitDefinition{Name: limit.Name, LimitOptions: limit.Code}
	return schema.LimitRow{EventStore: limit.EventStore, LimitDefinition: definition, Override: schema.LimitValues(limit.Override).Encode()}
}

// ReadLimitKeys implements [inspect.Reader].
func (in *inspector) ReadLimitKeys(ctx context.Context, limit inspect.NamedLimit, keys []string) ([]inspect.LimitKeyUse, error) {
	now, err := in.Now(ctx)
	if err != nil {
		return nil, err
	}
	uses, err := waits.ReadUses(ctx, in.db, limitRowOf(limit), keys, now)
	stored := map[string]inspect.LimitKeyUse{}
	for _, use := range uses {
		stored[use.Row.Key] = usedKeyOf(use, now)
	}
	all := make([]inspect.LimitKeyUse, len(keys))
	for i, key := range keys {
		all[i] = stored[key]
		all[i].Key = key
	}
	return all, err
}

// SampleLimitKeys implements [inspect.Reader].
func (in *inspector) SampleLimitKeys(ctx context.Context, limit inspect.NamedLimit) (keys []inspect.LimitKeyUse, isCut bool, err error) {
	emptyKey := schema.LimitKeyRow{EventStore: limit.EventStore, Limit: limit.Name}
	empty := table.Find(limits.KeyByName, emptyKey)
	first := table.Find(limits.KeysAfter, emptyKey)
	first.Limit = sampledKeys + 1
	if err := in.db.Read(ctx, &empty.Read, &first.Read); err != nil {
		return nil, false, err
	}
	rows := slices.DeleteFunc(first.Rows(), func(row schema.LimitKeyRow) bool { return row.Limit != limit.Name })
	isCut = len(rows) > sampledKeys
	if isCut {
		busy, err := in.readBusyKeys(ctx, limit, rows[len(rows)-1].Key)
		if err != nil {
			return nil, false, err
		}
		rows = append(rows, busy...)
	}
	now, err := in.Now(ctx)
	if err != nil {
		return nil, false, err
	}
	uses, err := limits.ReadUses(ctx, in.db, limitRowOf(limit), append(rows, empty.Rows()...), now)
	for _, use := range uses {
		keys = append(keys, usedKeyOf(use, now))
	}
	return keys, isCut, err
}

// readBusyKeys returns those keys after a given one that have jobs which run or are due next.
func (in *inspector) readBusyKeys(ctx context.Context, limit inspect.NamedLimit, after string) ([]schema.LimitKeyRow, error) {
	if _, err := in.keysOf(ctx, nil); err != nil {
		return nil, err
	}
	triggers, err := in.triggersIn(ctx, slices.Collect(maps.Keys(in.keys)))
	if err != nil {
		return nil, err
	}
	triggers = slices.DeleteFunc(triggers, func(t schema.QueueTriggerRow) bool {
		return in.scopes[t.Queue].EventStore != limit.EventStore || !slices.Contains(limit.Triggers, limits.KindOf(t.Trigger))
	})
	row := limitRowOf(limit)
	keys := map[string]bool{}
	for phase, most := range map[schema.Phase]int{schema.Leased: sampledRunning, schema.Delayed: sampledLater} {
		jobs, err := section{in, triggers, []schema.Phase{phase}}.firstRows(ctx, limitKeysAfter, table.LowestPosition, highestPosition, most)
		if err != nil {
			return nil, err
		}
		for _, job := range jobs {
			if key := limits.KeyOf(row, in.scopes[job.Queue], job.LimitKey).Key; key > after {
				keys[key] = true
			}
		}
	}
	return waits.ReadKeyRows(ctx, in.db, row, slices.Collect(maps.Keys(keys)))
}

func usedKeyOf(use *limits.Use, now time.Time) inspect.LimitKeyUse {
	key := limits.LimitKeyOf(use.Row, now)
	key.Running = use.Running()
	key.PausedUntil = use.PausedUntil(now)
	key.IsFull = waits.IsFull(use, now)
	return key
}
