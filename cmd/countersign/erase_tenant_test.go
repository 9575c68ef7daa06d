package main

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/testing/harness/storedsteps"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestEraseTenantNeedsItsPreviewAndLeavesNoData(t *testing.T) {
	s := newShell(t)
	ctx := s.Context()
	s.recordMarked(ctx, occurrence.Record{Trigger: "checkout", IdempotencyID: "1", UniqueKey: marker})
	claimed := s.claim(tenant("eu"), "checkout")
	s.plantWorkOf(claimed)
	require.NoError(s, storedsteps.WriteLostCall(ctx, s.db, claimed, "lost", "timeout"))
	s.fail(claimed)
	idempotencyKey := jobstep.ProviderKey(claimed.GlobalID, "lost")
	job := s.recordMarked(ctx, occurrence.Record{Trigger: "hook", IdempotencyID: "1", LimitKey: marker})
	caused := countersign.WithCause(ctx, countersign.NewSubject(countersign.JobSubject, job.ID))
	require.NoError(s, relay.Send(caused, s.db, relay.Message{Kind: "mail", Key: marker, Payload: markedJSON}))
	_, err := occurrence.NewClient(s.db, countersign.Application("shop")).Record(caused, occurrence.Record{Trigger: "hook", IdempotencyID: "1", Payload: markedJSON})
	require.NoError(s, err)
	limit := occurrence.NewLimit("endpoint", occurrence.LimitOptions{Concurrency: 1, PerKey: true})
	for _, key := range []string{marker, "eu"} {
		require.NoError(s, limit.Configure(ctx, s.db, occurrence.ConfigureLimitKey{EventStore: "shop", Key: key, Concurrency: 2}))
	}
	marked := s.markedTables()

	assert.Contains(s, s.run(0, "erase -dry-run -id eu"), "The id names a tenant")
	var preview ops.TenantErasure
	require.NoError(s, json.Unmarshal(s.stdout("erase-tenant -dry-run -json eu"), &preview))
	assert.Contains(s, s.run(exitFound, "erase-tenant -reason asked eu"), "-seen "+preview.Seen)
	erase := "erase-tenant -reason asked -seen " + preview.Seen
	s.run(exitError, erase+" other")
	require.Equal(s, marked, s.markedTables())

	assert.Contains(s, strings.Join(preview.Warnings, " "), "1 call in doubt")
	require.Len(s, preview.LeftAlone, 1)
	call := preview.LeftAlone[0]
	erased := s.run(0, erase+" eu")
	assert.Contains(s, erased, "complete: the namespace is dropped")
	assert.Contains(s, erased, string(call.Subject))
	assert.Empty(s, s.markedTables())
	require.NoError(s, json.Unmarshal(s.stdout("erase-tenant -dry-run -json -event-store shop nobody"), &preview))
	assert.Contains(s, s.run(0, "erase-tenant -reason asked -event-store shop -seen "+preview.Seen+" nobody"), "nothing was found")
	s.run(0, "verify")
	assert.Contains(s, s.run(0, "show "+string(call.Subject)), idempotencyKey)
	s.run(0, "resolve -absent -reason asked -seen "+call.Seen+" "+string(call.Subject))
	assert.NotContains(s, s.run(0, "erase -reason asked -id eu"), "The id names a tenant")
	assert.NotContains(s, s.run(0, "export"), `"table":"limit_keys"`)
	assert.Contains(s, s.run(0, "acts"), "tenant/shop/eu")
	s.run(0, "verify")

	s.record(countersign.Namespace{EventStore: "blog", Name: "other"}.Scope(), occurrence.Record{Trigger: "hook", IdempotencyID: "1"})
	assert.Contains(s, s.run(exitError, "erase-tenant -dry-run other"), "-event-store: blog, shop")
	assert.Contains(s, s.run(0, "erase-tenant -dry-run -event-store blog other"), "1 job, 1 unfinished")

	_, err = s.db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "wiki", Types: []eventlog.EventType{{ID: "edited", Schema: []byte("true")}}})
	require.NoError(s, err)
	log := eventlog.Log(countersign.Namespace{EventStore: "wiki", Name: "without-jobs"})
	_, err = s.db.AppendEvents(ctx, eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{{Type: "edited", Source: "s", Content: markedJSON}}})
	require.NoError(s, err)
	assert.Contains(s, s.run(0, "erase-tenant -dry-run without-jobs"), "in the event store wiki")
	assert.Contains(s, s.run(0, "erase -dry-run -id without-jobs"), "The id names a tenant")
}
