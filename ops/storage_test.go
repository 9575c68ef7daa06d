package ops_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func readKind(t *testing.T, db store.Backend, name string) ops.RecordKind {
	t.Helper()
	storage, err := ops.ReadStorage(t.Context(), db)
	require.NoError(t, err)
	return storage.Kinds[slices.IndexFunc(storage.Kinds, func(k ops.RecordKind) bool { return k.Name == name })]
}

func TestStorageFollowsRetention(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	assert.Equal(t, "no_pass", readKind(t, db, "jobs").Retention)
	assert.Equal(t, "for_ever", readKind(t, db, "events").Retention)

	policy := retention.Policy{Jobs: 8 * time.Hour} // a pass in each half hour
	incident.RunRetention(t, db, policy)
	for name, want := range map[string]string{"jobs": "period", "steps": "period", "answers": "for_ever", "job_ids": "for_ever", "dead_letters": "contract"} {
		assert.Equal(t, want, readKind(t, db, name).Retention, name)
	}
	after := func(d time.Duration) string {
		database.Advance(d)
		jobs := readKind(t, db, "jobs")
		return fmt.Sprint(jobs.Behind.Round(time.Minute), " ", jobs.Problem)
	}
	assert.Equal(t, "0s ", after(20*time.Minute))
	assert.Equal(t, "10m0s ", after(20*time.Minute))
	assert.Equal(t, "1h10m0s behind", after(time.Hour))
	assert.Equal(t, "3h10m0s stopped", after(2*time.Hour))
	incident.RunRetention(t, db, policy)
	assert.Equal(t, "0s ", after(0))

	assert.Equal(t, "23h30m0s stopped", after(24*time.Hour))
	incident.RunRetention(t, db, retention.Policy{})
	assert.Equal(t, "0s ", after(0), "the remedy for one who wants no more pruning")
	assert.Equal(t, "for_ever", readKind(t, db, "jobs").Retention)
	database.Advance(100 * time.Hour)
	assert.Empty(t, readKind(t, db, "evidence").Problem)

	incident.RunRetention(t, db, retention.Policy{Jobs: time.Hour, JobIDs: 48 * time.Hour})
	assert.Equal(t, 48*time.Hour, readKind(t, db, "job_ids").Keep)
}

func TestStorageShowsPassesOnDemand(t *testing.T) {
	const day = 24 * time.Hour
	database := countersigntest.Memory(t)
	db := database.Open()
	prune := func(p retention.Policy) {
		_, err := retention.PruneAll(t.Context(), db, p, nil)
		require.NoError(t, err)
	}
	shown := func(name string) string {
		k := readKind(t, db, name)
		return fmt.Sprint(k.Retention, " ", k.Keep, " ", k.Problem)
	}
	prune(retention.Policy{Answers: 3 * time.Hour})
	prune(retention.Policy{Jobs: time.Hour, JobIDs: 2 * time.Hour})
	database.Advance(100 * day)
	assert.Equal(t, "on_demand 3h0m0s ", shown("answers"))
	assert.Equal(t, "on_demand 1h0m0s ", shown("steps"))
	assert.Equal(t, "on_demand 2h0m0s ", shown("job_ids"))
	assert.Equal(t, "on_demand 0s ", shown("evidence"))
	assert.Equal(t, "for_ever 0s ", shown("outbox"))
	first := readKind(t, db, "answers").PrunedAt
	prune(retention.Policy{Answers: 4 * time.Hour})
	assert.Equal(t, "on_demand 4h0m0s ", shown("answers"))
	assert.Equal(t, 100*day, readKind(t, db, "answers").PrunedAt.Sub(first).Round(day))

	incident.RunRetention(t, db, retention.Policy{Jobs: 8 * time.Hour})
	database.Advance(time.Minute)
	prune(retention.Policy{Jobs: time.Hour})
	assert.Equal(t, "period 8h0m0s ", shown("jobs"), "its runner has not been missed yet")
	assert.Equal(t, "on_demand 4h0m0s ", shown("answers"), "the runner leaves them to others")
	database.Advance(day)
	assert.Equal(t, "on_demand 1h0m0s ", shown("jobs"), "a daily pass can take the runner's place")
	database.Advance(2 * day)
	assert.Equal(t, "period 8h0m0s stopped", shown("jobs"), "a single one does not")
}

// A sizingDriver is one from outside that has its own idea of sizes.
type sizingDriver struct {
	driver.Driver
	sizes func(tables int) []driver.Size
}

func (d sizingDriver) Sizes(_ context.Context, tables []*driver.Table) ([]driver.Size, error) {
	return d.sizes(len(tables)), nil
}

func TestStorageOfOtherDrivers(t *testing.T) {
	plain := engine.DriverOf(memory.New().Store) // it is no Sizer
	telling := func(size driver.Size) engine.Store {
		return engine.New(sizingDriver{plain, func(n int) []driver.Size { return slices.Repeat([]driver.Size{size}, n) }}, engine.Options{})
	}
	db := engine.New(plain, engine.Options{})
	outbox := func(db store.Backend) driver.Size {
		k := readKind(t, db, "outbox")
		return driver.Size{Rows: k.Rows, Bytes: k.Bytes, RowsEstimated: k.RowsEstimated, BytesEstimated: k.BytesEstimated}
	}
	hundred := slices.Repeat([]relay.Message{{Kind: "mail"}}, 100)
	require.NoError(t, relay.Send(t.Context(), db, hundred...))
	assert.Equal(t, driver.Size{Rows: 100, Bytes: -1}, outbox(db))
	lagging := driver.Size{Rows: 1, RowsEstimated: true, Bytes: 10}
	assert.Equal(t, driver.Size{Rows: 100, Bytes: 40}, outbox(telling(lagging)), "the bytes of four tables")
	bloated := driver.Size{Rows: 1, RowsEstimated: true, Bytes: 1e9}
	assert.Equal(t, driver.Size{Rows: 1, RowsEstimated: true, Bytes: 4e9}, outbox(telling(bloated)), "a count could be slow")

	for range 10 {
		require.NoError(t, relay.Send(t.Context(), db, hundred...))
	}
	assert.Equal(t, driver.Size{Rows: -1, Bytes: -1}, outbox(db), "too many to count")
	assert.Equal(t, driver.Size{Rows: -1, Bytes: 40}, outbox(telling(lagging)), "the estimate is far off")
	lagging.Rows = 900
	assert.Equal(t, driver.Size{Rows: 1001, RowsEstimated: true, Bytes: 40}, outbox(telling(lagging)))

	_, err := ops.ReadStorage(t.Context(), engine.New(sizingDriver{plain, func(int) []driver.Size { return nil }}, engine.Options{}))
	require.ErrorContains(t, err, "0 sizes")
	_, err = ops.ReadStorage(t.Context(), nil)
	require.ErrorIs(t, err, countersign.ErrMalformed)
}
