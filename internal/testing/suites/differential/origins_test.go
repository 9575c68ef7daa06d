package differential

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The mail's key is older than a thousand others, so only the index of pending messages leads to it.
func TestSearchFindsTheSiblingsOfAnOrderInALargeOutbox(t *testing.T) {
	db := openEmpty(t, "memory")
	ctx := t.Context()
	s := anotherProcess(db, engine.Options{})
	eu := countersign.Namespace{EventStore: "shop", Name: "eu"}.Scope()
	checkout := occurrence.Define[string]("checkout", occurrence.JobOptions{})
	invoice := occurrence.Define[string]("invoice", occurrence.JobOptions{})
	place := occurrence.Define[string]("place", occurrence.JobOptions{})
	worker := occurrence.NewWorker(s, eu, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	checkout.Handle(worker, func(context.Context, string, occurrence.Claimed) error { return nil })
	invoice.Handle(worker, func(context.Context, string, occurrence.Claimed) error {
		return occurrence.Never(errors.New("no address"))
	})
	place.Handle(worker, func(ctx context.Context, _ string, _ occurrence.Claimed) error {
		return errors.Join(
			errorOf(checkout.Record(ctx, s, "", &occurrence.RecordOptions{Scope: eu, ID: "order-1"})),
			errorOf(invoice.Record(ctx, s, "", &occurrence.RecordOptions{Scope: eu})),
			relay.Send(ctx, s, relay.Message{Kind: "mail", Key: "ann"}))
	})
	placed, err := place.Record(ctx, s, "", &occurrence.RecordOptions{Scope: eu})
	require.NoError(t, err)
	for range 2 {
		require.NoError(t, errorOf(worker.RunDue(ctx)))
	}
	for range 11 {
		require.NoError(t, relay.Send(ctx, s, slices.Repeat([]relay.Message{{Kind: "stock", Key: "depot"}}, 100)...))
	}
	check := func(s engine.Store) {
		found, err := ops.Locate(ctx, s, "order-1", ops.LocateOptions{Bounded: true})
		require.NoError(t, err)
		require.Len(t, found.Stories, 1)
		story := found.Stories[0]
		assert.Equal(t, "quarantined", story.Verdict.State)
		assert.False(t, story.IsCut)
		assert.Contains(t, fmt.Sprint(story.Unknown), "not all published ones")
		at := slices.IndexFunc(story.Items, func(i ops.Item) bool { return i.Name == "mail" })
		require.GreaterOrEqual(t, at, 0)
		assert.Equal(t, countersign.NewSubject(countersign.JobSubject, placed.ID), story.Items[at].Cause)
		assert.Equal(t, "eu", story.Items[at].Tenant)
	}
	check(s)

	imported := anotherProcess(openEmpty(t, "memory"), engine.Options{})
	require.NoError(t, storeadmin.Import(ctx, imported, strings.NewReader(exportOf(t, s))))
	check(imported)
}
