//go:build unix

package upgrade

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The releases' stores have jobs of this kind, so its name must stay. Those up to format 7 also have jobs of the kind
// "order", which have stopped between their steps.
var (
	shopQueue  = countersign.Application("shop")
	reindexJob = occurrence.Define[string]("reindex", occurrence.JobOptions{})
)

func debounce(ctx context.Context, t *testing.T, db processes.Database, article string, change int) {
	id := fmt.Sprint(article, " ", change)
	_, err := reindexJob.Record(ctx, db, id, &occurrence.RecordOptions{Scope: shopQueue, ID: id, UniqueKey: article, Replace: true, Delay: time.Minute})
	require.NoError(t, err)
}

// debouncedJobs leaves two waiting jobs, each of which has replaced another one.
func (f *filling) debouncedJobs() {
	for _, article := range []string{"lamp", "desk"} {
		debounce(f.ctx, f.T, f.db, article, 1)
		debounce(f.ctx, f.T, f.db, article, 2)
	}
}

// finishShopJobs checks that only the last change of each article is indexed.
func finishShopJobs(t *testing.T, db processes.Database, clock *manualClock) {
	debounce(t.Context(), t, db, "desk", 3)
	clock.add(time.Minute)
	var indexed []string
	w := occurrence.NewWorker(db, shopQueue, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	reindexJob.Handle(w, func(_ context.Context, change string, _ occurrence.Claimed) error {
		indexed = append(indexed, change)
		return nil
	})
	_, err := w.RunDue(t.Context())
	require.NoError(t, err)
	assert.ElementsMatch(t, []string{"lamp 2", "desk 3"}, indexed)
}

const outboxKind = "shipments"

var outboxKeys = []string{"begun", "waiting"}

func outboxMessage(key string, n int) relay.Message {
	return relay.Message{Kind: outboxKind, Key: key, ID: fmt.Sprint(n), Payload: fmt.Append(nil, key, " ", n)}
}

// outbox leaves messages that are published, that have failed, that wait, and one without a key.
func (f *filling) outbox() {
	require.NoError(f, relay.Send(f.ctx, f.db, outboxMessage("begun", 1), outboxMessage("begun", 2), outboxMessage("begun", 3)))
	claimed, err := f.db.ClaimEffects(f.ctx, relay.ClaimEffects{Relay: "relay-1", Kinds: []string{outboxKind}})
	require.NoError(f, err)
	require.Len(f, claimed, 1)
	sent := claimed[0].Publications
	_, err = f.db.SettleEffects(f.ctx, relay.SettleEffects{
		Lease: claimed[0].Lease, Results: []relay.Result{{EffectID: sent[0].Effect.ID, Outcome: durable.Applied}},
		Failed: sent[1].Effect.ID, Error: "no route to host",
	})
	require.NoError(f, err)
	require.NoError(f, relay.Send(f.ctx, f.db, outboxMessage("waiting", 1), relay.Message{Kind: outboxKind, Payload: []byte("without a key")}))
}

// finishOutbox checks that an old id is still a duplicate, and that each key keeps its order.
func finishOutbox(t *testing.T, db processes.Database) {
	ctx := t.Context()
	require.NoError(t, relay.Send(ctx, db, outboxMessage("begun", 1), outboxMessage("begun", 4), outboxMessage("waiting", 1)))
	byOwner := map[string]string{}
	for {
		claimed, err := db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "relay-2", Kinds: []string{outboxKind}, Owners: 10})
		require.NoError(t, err)
		if len(claimed) == 0 {
			break
		}
		for _, c := range claimed {
			published := relay.SettleEffects{Lease: c.Lease}
			for _, p := range c.Publications {
				byOwner[c.Owner] += string(p.Effect.Payload.Bytes) + ";"
				published.Results = append(published.Results, relay.Result{EffectID: p.Effect.ID, Outcome: durable.Applied})
			}
			_, err = db.SettleEffects(ctx, published)
			require.NoError(t, err)
		}
	}
	assert.ElementsMatch(t, []string{"begun 2;begun 3;begun 4;", "waiting 1;", "without a key;"}, slices.Collect(maps.Values(byOwner)))
}
