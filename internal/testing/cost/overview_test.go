package cost_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/neglect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Each tenant has jobs with an order key, a schedule, an observer and a projection, and all are behind.
func TestOverviewReadsTenantsInBatches(t *testing.T) {
	onMemoryAndMongo(t, func(t *testing.T, db *meteredDB) {
		ctx := t.Context()
		s := db.newProcess()
		registerTriggers(t, s, "t")
		require.NoError(t, errorOf(s.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: shop.EventStore, Types: []eventlog.EventType{{ID: "e", Schema: []byte("true")}}})))
		payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("1")}
		require.NoError(t, errorOf(s.CommitOwner(ctx, durable.Commit{Owner: "o", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload)})))
		addTenant := func(i int) error {
			log := eventlog.Log(tenant(i))
			jobs := jobsOf("t", 0, 1)
			jobs[0].OrderKey = "key"
			for _, err := range []error{
				record(ctx, s, tenant(i).Scope(), jobs...),
				s.SetSchedule(ctx, occurrence.SetSchedule{Scope: tenant(i).Scope(), Schedule: occurrence.Schedule{ID: "s", Trigger: "t", Cron: "@hourly", Payload: []byte("1")}}),
				errorOf(s.AppendEvents(ctx, eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{{Type: "e", Source: "s", Content: []byte("1")}}})),
				errorOf(s.ClaimObserver(ctx, eventlog.ClaimObserver{Key: eventlog.ObserverKey{Sequence: log, Name: "o"}, Holder: "h"})),
				errorOf(s.ClaimObserver(ctx, eventlog.ClaimObserver{Key: projection.Key(fmt.Sprint(i)), Holder: "h"})),
			} {
				if err != nil {
					return err
				}
			}
			return nil
		}
		add := func(first, end int) {
			concurrently(t, first, end, addTenant)
			db.clock.Advance(2 * time.Hour)
		}
		requireFewMoreStatements(t, db, add, map[string]func(s engine.Store, tenants int){
			"overview": func(s engine.Store, tenants int) {
				overview, err := ops.ReadOverview(ctx, wrapper{store.Wrap(s)})
				require.NoError(t, err)
				assert.Len(t, overview.NeedsAttention(0), 4*tenants)
			},
		})
	})
}

// A readOnlyDriver fails the test at a transaction or a lock.
type readOnlyDriver struct {
	driver.Driver
	t *testing.T
}

func (d readOnlyDriver) Transact(context.Context, func(context.Context, driver.Tx) error) error {
	d.t.Error("a transaction was begun")
	return assert.AnError
}

func (d readOnlyDriver) Read(ctx context.Context, reads ...*driver.Read) error {
	for _, r := range reads {
		assert.False(d.t, r.Lock, "rows of %s were locked", r.Table.Name)
	}
	return d.Driver.Read(ctx, reads...)
}

func TestSignalsWriteNothing(t *testing.T) {
	db := openMetered(t, "memory")
	ctx := t.Context()
	require.NoError(t, errorOf(neglect.Fill(ctx, db.newProcess(), db.clock.Now(), db.clock.Advance)))
	reader := wrapper{store.Wrap(engine.New(readOnlyDriver{db, t}, engine.Options{}))}
	require.NoError(t, errorOf(ops.ReadOverview(ctx, reader)))
	require.NoError(t, errorOf(ops.Status(ctx, reader)))
	readMonitor(t, reader)
}

// An overview shares its counting among the tenants with a backlog, and says so. Status counts on.
func TestOverviewCountsLargeBacklogsRoughly(t *testing.T) {
	const (
		tenants = 200
		jobs    = 130
	)
	db := openMetered(t, "memory")
	s := db.newProcess()
	registerTriggers(t, s, "t")
	concurrently(t, 0, tenants, func(i int) error { return record(t.Context(), s, tenant(i).Scope(), jobsOf("t", 0, jobs)...) })
	overview, err := ops.ReadOverview(t.Context(), s)
	require.NoError(t, err)
	assert.Equal(t, 125, overview.Places[0].Waiting)
	assert.True(t, overview.Places[0].AtLeast)
	status, err := ops.Status(t.Context(), s)
	require.NoError(t, err)
	assert.Equal(t, jobs, status[0].Waiting)
	assert.Equal(t, status[0].Since, overview.Places[0].Since)
}

// BenchmarkOverview reads the overview of 1,000 tenants with 1,000,000 jobs that all wait. With -short, there are a hundredth of the jobs.
func BenchmarkOverview(b *testing.B) {
	const tenants = 1_000
	jobs := 1_000
	if testing.Short() {
		jobs = 10
	}
	for _, backend := range []string{"sqlite", "postgres"} {
		b.Run(backend, func(b *testing.B) {
			db := openMetered(b, backend)
			s := db.newProcess()
			registerTriggers(b, s, "t")
			concurrently(b, 0, tenants, func(i int) error { return record(b.Context(), s, tenant(i).Scope(), jobsOf("t", 0, jobs)...) })
			var cost readCost
			for b.Loop() {
				cost = db.costOf(func() { require.NoError(b, errorOf(ops.ReadOverview(b.Context(), s))) })
			}
			b.ReportMetric(float64(cost.statements), "statements")
			b.ReportMetric(float64(cost.rows), "rows")
		})
	}
}
