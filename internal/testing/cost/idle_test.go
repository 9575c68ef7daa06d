package cost_test

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// idleTable says what a store costs in which nothing happens. Each row is a sort of record that waits or has ended. The
// columns are the keys of [idleLoops] and [idleLooks]. A row lists the cells that grow. Its other cells are flat.
//
// If a change makes a cell grow, first try to make the cell flat again. Otherwise list it here, and update
// "An idle pod" in bench/README.md.
var idleTable = []struct {
	records string
	add     addRecords
	grows   cells
}{
	{"due jobs without a worker", recordedJobs(orphanJob, occurrence.RecordOptions{}), cells{
		"checks, monitor": {2.2, 27, 10_000},
		"overview":        {2.2, 26, 10_000},
	}},
	{"paused jobs", addPausedJobs, cells{
		"checks, monitor": {2.2, 32, 10_000},
		"overview":        {2.2, 31, 10_000},
	}},
	{"jobs behind an order key", addBlockedJobs, cells{
		"checks, monitor": {2.3, 54, 10_000},
		"overview":        {4.2, 104, 40_000},
	}},
	{"delayed jobs", recordedJobs(reminderJob, occurrence.RecordOptions{Delay: month}), cells{
		"checks, monitor": {1.7, 15, 10_000},
		"overview":        {1.7, 14, 10_000},
	}},
	{"running jobs", claimedJobs(reminderJob, keepRunning), cells{
		"checks, monitor": {1.7, 64, 10_000},
		"overview":        {1.7, 64, 10_000},
	}},
	{"retrying jobs", claimedJobs(reminderJob, failing(occurrence.FailOccurrence{Delay: 24 * time.Hour})), cells{
		"checks, monitor": {1.7, 210, 10_000},
		"overview":        {5.5, 753, 22_000},
	}},
	{"held jobs", claimedJobs(orphanJob, failing(occurrence.FailOccurrence{Hold: true})), cells{
		"checks, monitor": {2.2, 271, 22_000},
		"overview":        {7.3, 901, 22_000},
	}},
	{"quarantined jobs", longAgo(claimedJobs(reminderJob, failing(occurrence.FailOccurrence{Never: true}))), cells{
		"checks, monitor": {1.7, 15, 10_000},
		"overview":        {4.3, 256, 10_000},
	}},
	{"cancelled jobs", longAgo(claimedJobs(reminderJob, failing(occurrence.FailOccurrence{Never: true, Discard: true}))), nil},
	{"completed jobs", longAgo(claimedJobs(reminderJob, completeJob)), nil},
	{"jobs of the last hour", claimedJobs(reminderJob, completeJob), cells{
		"overview": {1, 8, 20_000},
	}},
	{"sleeping flows", flowsThat(sleep), cells{
		"checks, monitor, overview": {1.8, 201, 10_000},
		"pruning":                   {4, 315, noCeiling},
	}},
	{"flows that await a signal", flowsThat(awaitSignal), cells{
		"checks, monitor, overview": {1.8, 218, 10_000},
		"pruning":                   {4, 320, noCeiling},
	}},
	{"completed flows", longAgo(flowsThat(complete)), cells{
		"pruning": {3, 205, noCeiling},
	}},
	{"tenants", addDormantTenants, cells{
		"checks":   {3, 17, noCeiling},
		"monitor":  {4, 31, noCeiling},
		"overview": {4, 32, noCeiling},
		"pruning":  {2, 16, noCeiling},
	}},
	{"job kinds", addDormantKinds, cells{
		"checks, monitor": {2, 17, noCeiling},
		"overview":        {2, 17, noCeiling},
		"pruning":         {1, 8, noCeiling},
	}},
	{"schedules", addSchedules, cells{
		"checks, monitor, overview": {1, 40, noCeiling},
		"worker":                    {1, 38, noCeiling},
	}},
	{"keys of a limit", addLimitKeys, cells{
		"pruning": {1, 42, noCeiling},
	}},
	{"timers", addTimers, cells{
		"checks, monitor, overview": {1, 6, 1_000},
		"pruning":                   {3, 18, noCeiling},
		"relay":                     {56, 336, 1},
	}},
	{"retrying outbox messages", settledMessages(relay.SettleEffects{Error: "down", RetryAfter: time.Hour}), cells{
		"checks, monitor": {3, 145, 10_000},
		"overview":        {8, 395, 10_000},
		"pruning":         {3, 99, noCeiling},
		"relay":           {56, 2408, 106},
	}},
	{"parked outbox messages", settledMessages(relay.SettleEffects{Error: "down", Park: true}), cells{
		"checks, monitor": {3, 102, 1_000},
		"overview":        {6.8, 231, 2_000},
		"pruning":         {3, 99, noCeiling},
	}},
	{"published outbox messages", longAgo(settledMessages(relay.SettleEffects{})), cells{
		"pruning": {3, 167, noCeiling},
	}},
	{"events", addEvents, nil},
	{"answers", addAnswers, cells{
		"pruning": {1, 10, noCeiling},
	}},
	{"failing messages", addFailingMessages, cells{
		"checks, monitor": {4, 227, 10_000},
		"overview":        {5.2, 248, 10_000},
		"pruning":         {2.1, 130, noCeiling},
		"consumer":        {2, 105, noCeiling},
	}},
	{"dead letters", longAgo(addLetters), cells{
		"checks, monitor": {7, 501, 1_000},
		"overview":        {9.8, 699, 1_000}, // it groups them by their stored error texts
		"pruning":         {3, 218, noCeiling},
	}},
	{"letters that were handled today", longAgo(addHandledLetters), cells{
		"checks, monitor, overview": {9, 559, 10_000},
		"pruning":                   {5, 269, noCeiling},
	}},
	{"a gate's finished records", gateRecords(idleGate, paid), cells{
		"pruning": {2, 1470, 1_000},
	}},
	{"a gate's doubts", gateRecords(idleGate, doubtful), cells{
		"checks, monitor": {2, 590, 10_000},
		"overview":        {2.3, 734, 10_000},
		"pruning":         {2, 1150, 1_000},
		"gate":            {1, 577, noCeiling},
	}},
	{"another gate's doubts", gateRecords("refunds", doubtful), cells{
		"checks, monitor": {2, 588, 10_000},
		"overview":        {2.3, 731, 10_000},
		"pruning":         {2, 1148, 1_000},
		"gate":            {1, 577, 1_000},
	}},
	{"another gate's waiting records", gateRecords("refunds", waiting), cells{
		"checks, monitor": {1, 545, 1_000},
		"overview":        {2.3, 1222, 1_000},
		"pruning":         {2, 1084, 1_000},
		"gate":            {1, 545, 2_000}, // a page of waiting records, and one of the scan that follows a full page
	}},
}

// cells are the growing cells of a row. A key can name several columns.
type cells map[string]growth

// A growth is what each record adds to a minute of a loop, or to one look. Where that differs between the two sizes,
// it is the higher cost.
type growth struct {
	rows    float64
	bytes   float64 // of texts and binary values; a server also sends numbers, and the framing of rows
	ceiling int     // further records add nothing. For jobs and flows, it applies to each kind
}

const noCeiling = math.MaxInt

func (c cells) of(column string) (g growth, isListed bool) {
	for columns, g := range c {
		if slices.Contains(strings.Split(columns, ", "), column) {
			return g, true
		}
	}
	return growth{}, false
}

// The table counts on memory, with the clock of synctest. So its result doesn't depend on the machine.
func TestIdleCosts(t *testing.T) {
	const few, many = 200, 2_000
	empty := measureIdle(t, nil, 0)
	for _, row := range idleTable {
		t.Run(row.records, func(t *testing.T) {
			t.Parallel()
			ofFew, ofMany := measureIdle(t, row.add, few), measureIdle(t, row.add, many)
			for column, base := range empty {
				small, large := ofFew[column].minus(base), ofMany[column].minus(base)
				cell := fmt.Sprintf("%s: %d records add %+v, and %d add %+v", column, few, small, many, large)
				g, isListed := row.grows.of(column)
				if !isListed {
					assert.True(t, isFlat(column, small, large), "not flat: %s", cell)
					continue
				}
				forEach := func(ofSmall, ofLarge int64) float64 {
					return max(float64(ofSmall)/float64(min(few, g.ceiling)), float64(ofLarge)/float64(min(many, g.ceiling)))
				}
				assert.InEpsilon(t, g.rows, forEach(small.rows, large.rows), 0.1, "rows of %s", cell)
				assert.InEpsilon(t, g.bytes, forEach(small.bytes, large.bytes), 0.1, "bytes of %s", cell)
			}
		})
	}
}

// Most ceilings lie beyond the sizes of [TestIdleCosts].
func TestIdleCostsStopAtTheirCeilings(t *testing.T) {
	tier.Thorough(t)
	for _, row := range idleTable {
		beyond := 0
		for _, g := range row.grows {
			if g.ceiling != noCeiling {
				beyond = max(beyond, g.ceiling+g.ceiling/20)
			}
		}
		if beyond == 0 {
			continue
		}
		t.Run(row.records, func(t *testing.T) {
			t.Parallel()
			small, large := measureIdle(t, row.add, beyond), measureIdle(t, row.add, beyond*4/3)
			for column := range small {
				if g, isListed := row.grows.of(column); isListed && g.ceiling != noCeiling {
					assert.LessOrEqual(t, large[column].rows, small[column].rows*11/10, column)
				}
			}
		})
	}
}

func (s size) minus(other size) size { return size{s.rows - other.rows, s.bytes - other.bytes} }

// isFlat reports whether records add little to the cost of an empty store, and ten times as many add no more. A look
// may read the first records of a range. A loop may do so at each of its polls, but must not fill a page.
func isFlat(column string, small, large size) bool {
	little := size{rows: 20, bytes: 2_000}
	noise := size{rows: 2, bytes: 100}
	if idleLoops[column] != nil {
		little = size{rows: 1_000, bytes: 16_000}
		noise = size{rows: 20, bytes: 1_000}
	}
	isWithin := func(s, limit size) bool { return s.rows <= limit.rows && s.bytes <= limit.bytes }
	return isWithin(large, little) && isWithin(large.minus(small), noise)
}

// measureIdle returns what each loop and each look reads of a new store with n records. All of that happens within
// the lease of a running job.
func measureIdle(t *testing.T, add addRecords, n int) map[string]size {
	const warmUp, minutes = 150 * time.Second, 5
	costs := map[string]size{}
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		defer db.Close()
		// The first job has costs to which no further one adds: the overview then reads the retention's schedule.
		require.NoError(t, errorOf(firstJob.Record(t.Context(), db.Store, 0, &occurrence.RecordOptions{Delay: month})))
		if add != nil {
			add(t, db.Store, n)
		}
		newProcess := func() (engine.Store, *meteredDB) {
			meter := &meteredDB{Driver: boundedDriver{engine.DriverOf(db.Store)}}
			return engine.New(sizedDriver{meter}, engine.Options{BusyTimeout: time.Minute}), meter
		}

		ctx, stop := context.WithCancel(t.Context())
		var loops sync.WaitGroup
		meters := map[string]*meteredDB{}
		for name, run := range idleLoops {
			s, meter := newProcess()
			meters[name] = meter
			loops.Go(func() { assert.ErrorIs(t, run(ctx, s), context.Canceled, name) })
		}
		time.Sleep(warmUp)
		for _, meter := range meters {
			meter.rows.Store(0)
			meter.bytes.Store(0)
		}
		time.Sleep(minutes * time.Minute)
		for name, meter := range meters {
			costs[name] = size{meter.rows.Load() / minutes, meter.bytes.Load() / minutes}
		}
		stop()
		loops.Wait()

		looks := map[string]func(){}
		names := slices.Sorted(maps.Keys(idleLooks)) // pruning writes, so the order must be the same in each run
		for _, name := range names {
			s, meter := newProcess()
			meters[name] = meter
			looks[name] = idleLooks[name](t, s)
			looks[name]()
		}
		time.Sleep(time.Minute)
		for _, name := range names {
			cost := meters[name].costOf(looks[name])
			costs[name] = size{cost.rows, cost.bytes}
		}
	})
	return costs
}

// A sizedDriver tells sizes without a read, like each built-in driver. Otherwise the monitor would count their rows.
type sizedDriver struct{ driver.Driver }

func (sizedDriver) Sizes(_ context.Context, tables []*driver.Table) ([]driver.Size, error) {
	return make([]driver.Size, len(tables)), nil
}

// A boundedDriver obeys [driver.Read].Until outside of transactions, as Postgres and MongoDB do.
type boundedDriver struct{ driver.Driver }

func (d boundedDriver) Read(ctx context.Context, reads ...*driver.Read) error {
	for _, r := range reads {
		read := d.readUntil
		if r.Until == nil {
			read = func(ctx context.Context, r *driver.Read) error { return d.Driver.Read(ctx, r) }
		}
		if err := read(ctx, r); err != nil {
			return err
		}
	}
	return nil
}

// readUntil makes each look-up by itself, because each has its own bound.
func (d boundedDriver) readUntil(ctx context.Context, r *driver.Read) error {
	column := slices.Index(r.Shown(), r.Order()[r.Equal])
	r.Found = driver.Rows{Width: len(r.Shown())}
	for i, until := range r.Until {
		one := driver.Read{Query: r.Query, LookUps: driver.Rows{Width: r.LookUps.Width, Values: r.LookUps.Row(i)}, Limit: r.Limit}
		if err := d.Driver.Read(ctx, &one); err != nil {
			return err
		}
		for n := range one.Found.Len() {
			if row := one.Found.Row(n); row[column].(int64) <= until {
				copy(r.Add(), row)
			}
		}
	}
	return nil
}

// The store's clock stands still until the timers are due.
func TestIdleClaimReadsOneDistantTimer(t *testing.T) {
	for _, backend := range []string{"postgres", "mongo"} {
		t.Run(backend, func(t *testing.T) {
			const timers = 40
			db := openMetered(t, backend)
			db.onlyTable = "timers"
			addTimers(t, db.newProcess(), timers)
			var claims []func() int
			for _, kinds := range [][]string{nil, {"mail", "renew"}} {
				s := db.newProcess()
				claim := func() int {
					claimed, err := s.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Kinds: kinds, Owners: timers / 2})
					require.NoError(t, err)
					return len(claimed)
				}
				assert.EqualValues(t, 1, db.costOf(func() { assert.Zero(t, claim()) }).rows)
				claims = append(claims, claim)
			}
			db.clock.Advance(time.Now().Add(2 * month).Sub(db.clock.Now()))
			for _, claim := range claims {
				assert.Equal(t, timers/2, claim(), "after the store's clock has jumped past the timers")
			}
		})
	}
}
