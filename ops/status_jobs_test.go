package ops_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A worker runs one flow, and stops. A day later, only what is really unfinished needs attention.
func TestWhatFlowsLeaveBehind(t *testing.T) {
	type handler func(f *flow.Run, db *memory.Store) (int, error)
	call := func(answer error) handler {
		return func(f *flow.Run, _ *memory.Store) (int, error) {
			_, _ = flow.Call(f, "charge", func(context.Context, string) (int, error) { return 1, answer }, nil,
				flow.Optional, flow.Attempts(1))
			return 0, nil
		}
	}
	sleep := func(d time.Duration) handler {
		return func(f *flow.Run, _ *memory.Store) (int, error) { return 0, flow.Sleep(f, "wait", d) }
	}
	const trigger = "trigger countersign.flow:checkout "
	no := errors.New("no")
	for name, c := range map[string]struct {
		handle handler
		want   []string
	}{
		"a call is answered":    {call(nil), nil},
		"a call is not done":    {call(ack.NotDone(no)), nil},
		"a call is refused":     {call(ack.Never(no)), nil},
		"a call is in doubt":    {call(no), []string{"gate countersign.call 24h0m0s 1", trigger + "24h0m0s 0"}},
		"it sleeps":             {sleep(48 * time.Hour), nil},
		"it has slept too long": {sleep(20 * time.Hour), []string{trigger + "4h0m0s 0"}},
		"it sends a message": {func(f *flow.Run, db *memory.Store) (int, error) {
			return flow.Step(f, "send", func(ctx context.Context, _ string) (int, error) {
				return 0, relay.Send(ctx, db, relay.Message{Kind: "orders", Key: "42"})
			})
		}, []string{"relay orders 24h0m0s 0"}},
	} {
		t.Run(name, func(t *testing.T) {
			database := countersigntest.Memory(t)
			db := database.Open()
			checkout := flow.Define[int, int]("checkout", flow.Options{})
			_, err := checkout.Start(t.Context(), db, 1, nil)
			require.NoError(t, err)
			worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
			checkout.Handle(worker, func(f *flow.Run, _ int) (int, error) { return c.handle(f, db) })
			countersigntest.Work(t, worker)
			database.Advance(24 * time.Hour)
			assert.Equal(t, c.want, needingAttention(t, db))
		})
	}
}

// The job that compensates for a quarantined one is work of its own.
func TestGivingUpIsUnfinishedWork(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	checkout := occurrence.Define[int]("checkout", occurrence.JobOptions{Attempts: 1})
	_, err := checkout.Record(t.Context(), db, 1, nil)
	require.NoError(t, err)
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	checkout.Handle(worker, func(context.Context, int, occurrence.Claimed) error { return errors.New("no") })
	checkout.OnGiveUp(worker, func(context.Context, int, occurrence.Claimed, occurrence.Occurrence) error {
		return errors.New("not yet")
	})
	countersigntest.Work(t, worker)
	database.Advance(24 * time.Hour)
	assert.Equal(t, []string{"trigger checkout 0s 1", "trigger checkout:give-up 24h0m0s 0"}, needingAttention(t, db))
}

// needingAttention returns the kind, the name, the age and what is stuck of each place.
func needingAttention(t *testing.T, db *memory.Store) (lines []string) {
	t.Helper()
	o, err := ops.ReadOverview(t.Context(), db)
	require.NoError(t, err)
	for _, p := range o.NeedsAttention(0) {
		lines = append(lines, fmt.Sprint(p.Kind, " ", p.Name, " ", p.Age(o.Now).Round(time.Hour), " ", p.Stuck))
	}
	return lines
}
