package occurrence_test

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRecordAllEnqueuesANewKindInOrder(t *testing.T) {
	for name, c := range map[string]struct{ count, padding int }{
		"none":           {0, 0},
		"too many":       {occurrence.MaxRecords + 1, 0},
		"too many bytes": {13, occurrence.MaxPayloadBytes - 10},
	} {
		t.Run(name, func(t *testing.T) {
			db := countersigntest.Memory(t).Open()
			keyOf := strings.TrimSpace
			job := occurrence.Define[string]("index", occurrence.JobOptions{}).WithLimitKey(keyOf)
			var payloads []string
			for i := range c.count {
				payloads = append(payloads, strconv.Itoa(i)+strings.Repeat(" ", c.padding))
			}
			recorded, err := job.RecordAll(t.Context(), db, payloads, &occurrence.RecordOptions{Priority: 3})
			require.NoError(t, err)
			require.Len(t, recorded, c.count)
			for i, stored := range countersigntest.Jobs[string](t, db, "index", c.count) {
				want := []any{occurrence.Recorded{ID: stored.ID}, strconv.Itoa(i), strconv.Itoa(i), 3}
				require.Equal(t, want, []any{occurrence.Recorded{ID: recorded[i].ID, AlreadyRecorded: recorded[i].AlreadyRecorded}, keyOf(stored.Payload), stored.LimitKey, stored.Priority})
			}
		})
	}
}

func TestRecordAllRecordsNothingIfAnythingIsInvalid(t *testing.T) {
	for name, c := range map[string]struct {
		last    any
		options occurrence.RecordOptions
		want    string
	}{
		"no JSON":    {last: context.Canceled.Error, want: "payload 1000"},
		"too large":  {last: strings.Repeat("x", occurrence.MaxPayloadBytes), want: "payload 1000"},
		"old schema": {last: 1, want: "payload 1000"},
		"ID":         {"", occurrence.RecordOptions{ID: "a"}, "call Record"},
		"UniqueKey":  {"", occurrence.RecordOptions{UniqueKey: "a"}, "call Record"},
	} {
		t.Run(name, func(t *testing.T) {
			db := countersigntest.Memory(t).Open()
			for _, schema := range []string{`{"type":"integer"}`, `{"type":"string"}`} {
				req := trigger.RegisterTriggers{EventStore: countersign.DefaultScope().EventStore, Triggers: []trigger.Trigger{{ID: "index", Schema: []byte(schema)}}}
				_, err := db.RegisterTriggers(t.Context(), req)
				require.NoError(t, err)
			}
			payloads := append(slices.Repeat([]any{"valid"}, occurrence.MaxRecords), c.last)
			recorded, err := occurrence.Define[any]("index", occurrence.JobOptions{}).RecordAll(t.Context(), db, payloads, &c.options)
			require.ErrorContains(t, err, c.want)
			assert.Empty(t, recorded)
			countersigntest.Jobs[any](t, db, "index", 0)
		})
	}
}

// A redirecting wrapper sends all records to the queue of one tenant.
type redirecting struct {
	store.Wrapper
	queue   countersign.Scope
	rebuild bool // it builds the request anew
}

func (r redirecting) RecordOccurrences(ctx context.Context, req occurrence.RecordOccurrences) ([]occurrence.Recorded, error) {
	if r.rebuild {
		req = occurrence.RecordOccurrences{Records: req.Records}
	}
	req.Scope = r.queue
	return r.Wrapper.RecordOccurrences(ctx, req)
}

func TestRecordAllTakesOneCommit(t *testing.T) {
	tier.Slow(t)
	tenant := countersign.Scope{EventStore: countersign.DefaultScope().EventStore, Namespace: "eu"}
	for name, c := range map[string]struct {
		count, size        int
		isWrapped, rebuild bool
		want               int // jobs of the first commit
	}{
		"most jobs":          {count: 10_000, want: 10_000},
		"too many jobs":      {count: 10_001, want: 1000},
		"most bytes":         {count: 32, size: 1<<20 - 2, want: 32},
		"too many bytes":     {count: 33, size: 1<<20 - 2, want: 12},
		"wrapper":            {count: 1001, isWrapped: true, want: 1001},
		"rebuilding wrapper": {count: 1001, isWrapped: true, rebuild: true, want: 1000},
	} {
		t.Run(name, func(t *testing.T) {
			database := countersigntest.Memory(t)
			db := database.Open()
			var target occurrence.Recorder = db
			options := &occurrence.RecordOptions{Scope: tenant}
			if c.isWrapped {
				target, options = redirecting{store.Wrap(db), tenant, c.rebuild}, nil
			}
			job := occurrence.Define[string]("index", occurrence.JobOptions{})
			_, err := job.Record(t.Context(), target, "registers the kind", options)
			require.NoError(t, err)

			database.FailCommits(countersigntest.NoFault, countersigntest.Unavailable)
			recorded, err := job.RecordAll(t.Context(), target, slices.Repeat([]string{strings.Repeat("x", c.size)}, c.count), options)
			require.Equal(t, c.want == c.count, err == nil, err)
			assert.Equal(t, c.want, len(recorded))
			if err == nil {
				recorded, err = job.RecordAll(t.Context(), target, make([]string, 1001), options)
				require.ErrorIs(t, err, countersign.ErrRetryable)
				assert.Empty(t, recorded)
			}
			countersigntest.Jobs[string](t, db, "index", 1+c.want, tenant)
		})
	}
}

func TestRecordAllDoublesNoJobAfterALostReply(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	job := occurrence.Define[int]("index", occurrence.JobOptions{})
	_, err := job.Record(t.Context(), db, 0, nil)
	require.NoError(t, err)
	database.FailCommits(countersigntest.LostReply)
	recorded, err := job.RecordAll(t.Context(), db, make([]int, 1001), nil)
	require.NoError(t, err)
	assert.Len(t, recorded, 1001)
	countersigntest.Jobs[int](t, db, "index", 1002)
}
