package occurrence_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// hostHook is a kind whose payload is its key.
var hostHook = occurrence.Define[string]("hook", occurrence.JobOptions{Limits: []*occurrence.Limit{Endpoint}}).
	WithLimitKey(func(host string) string { return host })

func silentWorker(db occurrence.Queue, middleware ...func(occurrence.Handler) occurrence.Handler) *occurrence.Worker {
	return occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler), Middleware: middleware})
}

func TestJobGetsItsKeyFromTheOptionOrThePayload(t *testing.T) {
	db := memory.New()
	for id, c := range map[string]struct {
		kind                    *occurrence.Job[string]
		payload, explicit, want string
	}{
		"function":    {hostHook, "a", "", "a"},
		"explicit":    {hostHook, "a", "b", "b"},
		"empty":       {hostHook, "", "", ""},
		"no function": {hostHook.WithLimitKey(nil), "a", "", ""},
	} {
		_, err := c.kind.Record(t.Context(), db, c.payload, &occurrence.RecordOptions{ID: id, LimitKey: c.explicit})
		require.NoError(t, err, id)
		job, err := c.kind.Ref(id).Read(t.Context(), db)
		require.NoError(t, err, id)
		assert.Equal(t, c.want, job.LimitKey, id)
	}
}

func TestBadFunctionOfKeysStoresNothing(t *testing.T) {
	db := memory.New()
	for want, keyOf := range map[string]func(string) string{
		"WithLimitKey has panicked: no host": func(string) string { panic("no host") },
		"WithLimitKey: ":                     func(string) string { return strings.Repeat("x", countersign.MaxIdentityBytes+1) },
		"limit key":                          func(string) string { return "\xff" },
	} {
		kind := hostHook.WithLimitKey(keyOf)
		_, err := kind.Record(t.Context(), db, "a", nil)
		require.ErrorIs(t, err, countersign.ErrRefused)
		require.ErrorContains(t, err, want)
		require.ErrorContains(t, kind.Schedule(t.Context(), db, "@hourly", "a"), want)
	}
	queues, err := db.ListQueues(t.Context())
	require.NoError(t, err)
	assert.Empty(t, queues)

	_, err = (*occurrence.Job[string])(nil).WithLimitKey(nil).Record(t.Context(), db, "a", nil)
	require.ErrorIs(t, err, countersign.ErrMalformed)
}

func TestTicksReplacementsAndCompensationsHaveKeys(t *testing.T) {
	test := countersigntest.Memory(t)
	db := test.Open()
	var keys []string
	worker := silentWorker(db)
	hostHook.Handle(worker, func(_ context.Context, host string, job occurrence.Claimed) error {
		keys = append(keys, job.LimitKey)
		if host == "gone" {
			return occurrence.Never(errors.New("410"))
		}
		return nil
	})
	hostHook.OnGiveUp(worker, func(_ context.Context, _ string, job occurrence.Claimed, _ occurrence.Occurrence) error {
		keys = append(keys, "after "+job.LimitKey)
		return nil
	})

	for _, key := range []string{"", "changed", ""} {
		require.NoError(t, hostHook.Schedule(t.Context(), db, "@hourly", "tick", &occurrence.ScheduleOptions{LimitKey: key}))
		test.Advance(time.Hour)
		countersigntest.Work(t, worker)
	}
	for _, host := range []string{"replaced", "gone"} {
		_, err := hostHook.Record(t.Context(), db, host, &occurrence.RecordOptions{UniqueKey: "one", Replace: true})
		require.NoError(t, err)
	}
	countersigntest.Work(t, worker)
	assert.Equal(t, []string{"tick", "changed", "tick", "gone", "after gone"}, keys)
}

func TestConfigureOfAKeyRefusesBadInput(t *testing.T) {
	db := memory.New()
	type request = occurrence.ConfigureLimitKey
	for want, err := range map[string]error{
		"lacks the option PerKey": MailProvider.Configure(t.Context(), db, request{Key: "a", Concurrency: 1}),
		"limit is nil":            (*occurrence.Limit)(nil).Configure(t.Context(), db, request{Key: "a"}),
		"limit key":               Endpoint.Configure(t.Context(), db, request{Concurrency: 1}),
		"between 0 and 10000":     Endpoint.Configure(t.Context(), db, request{Key: "a", Concurrency: -1}),
		"period":                  Endpoint.Configure(t.Context(), db, request{Key: "a", RateLimit: occurrence.RateLimit{Count: 1}}),
		`instead of "endpoint"`:   Endpoint.Configure(t.Context(), db, request{Limit: "other", Key: "a"}),
		"embed store.Wrapper":     Endpoint.Configure(t.Context(), struct{ store.Backend }{db}, request{Key: "a"}),
	} {
		require.ErrorIs(t, err, countersign.ErrRefused, want)
		require.ErrorContains(t, err, want)
	}
}
