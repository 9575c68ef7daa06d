package main

import (
	"context"
	"encoding/json"
	"errors"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestEraseTenantNeedsItsPreviewAndLeavesNoData(t *testing.T) {
	onEachBackend(t, func(s *shell) {
		ctx := s.Context()
		s.recordMarked(ctx, occurrence.Record{Trigger: "checkout", IdempotencyID: "1", UniqueKey: marker})
		claimed := s.claim(tenant("eu"), "checkout")
		s.plantWorkOf(claimed)
		_, err := ack.Call(ctx, s.db, claimed, "lost", func(context.Context, string) (string, error) { return "", errors.New(marker) }, nil)
		require.Error(s, err)
		job := s.recordMarked(ctx, occurrence.Record{Trigger: "hook", IdempotencyID: "1", LimitKey: marker})
		caused := countersign.WithCause(ctx, countersign.NewSubject(countersign.JobSubject, job.ID))
		require.NoError(s, relay.Send(caused, s.db, relay.Message{Kind: "mail", Key: marker, Payload: markedJSON}))
		_, err = occurrence.NewClient(s.db, countersign.Application("shop")).Record(caused, occurrence.Record{Trigger: "hook", IdempotencyID: "1", Payload: markedJSON})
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

		assert.Contains(s, s.run(exitFound, erase+" eu"), "Nobody knows whether this call has happened")
		s.run(0, "verify")
		require.NoError(s, json.Unmarshal(s.stdout("erase-tenant -dry-run -json eu"), &preview))
		require.Len(s, preview.Remains, 1)
		s.run(0, "resolve -absent -reason asked -seen "+preview.Remains[0].Seen+" "+string(preview.Remains[0].Subject))
		assert.Contains(s, s.run(0, erase+" eu"), "complete: the namespace is dropped")
		assert.Empty(s, s.markedTables())
		assert.NotContains(s, s.run(0, "export"), `"table":"limit_keys"`)
		assert.Contains(s, s.run(0, "acts"), "tenant/shop/eu")
		s.run(0, "verify")

		s.record(countersign.Namespace{EventStore: "blog", Name: "other"}.Scope(), occurrence.Record{Trigger: "hook", IdempotencyID: "1"})
		assert.Contains(s, s.run(exitError, "erase-tenant -dry-run other"), "-event-store: blog, shop")
		assert.Contains(s, s.run(0, "erase-tenant -dry-run -event-store blog other"), "1 job, 1 unfinished")
	})
}
