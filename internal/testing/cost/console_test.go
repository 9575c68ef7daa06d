package cost_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The ids of what [addKeyAndSchedule] adds.
const (
	uniqueKey  = "customer-7"
	scheduleID = "customer-8"
)

// consolePages has each page of the console, for a store whose tenants have the triggers "due", "stuck" and "done".
func consolePages() [][2]string {
	job := func(trigger string) string { return "job/" + occurrence.ID(tenant(1).Scope(), trigger, "0") }
	return [][2]string{
		{"overview", "page=overview"},
		{"tenants", "page=overview&kind=trigger&name=due"},
		{"stuck", "page=list"},
		{"waiting", "page=list&kind=job&state=waiting"},
		{"running", "page=list&kind=job&state=claimed"},
		{"completed", "page=list&kind=job&state=completed"},
		{"cancelled", "page=list&kind=job&state=cancelled&name=done"},
		{"effects", "page=list&kind=effect"},
		{"outbox", "page=list&kind=effect&state=pending"},
		{"due", "page=list&kind=job&state=due"},
		{"retrying", "page=list&kind=job&state=retrying"},
		{"sleeping", "page=list&kind=job&state=sleeping"},
		{"behind-order-key", "page=list&kind=job&state=behind_order_key"},
		{"failed", "page=list&kind=job&state=failed"},
		{"stuck-with-error", "page=list&kind=job&error=no"},
		{"completed-with-error", "page=list&kind=job&state=completed&error=rare"},
		{"outbox-with-error", "page=list&kind=effect&state=retrying&error=rare"},
		{"deliveries", "page=list&kind=delivery"},
		{"partitions", "page=list&kind=partition"},
		{"triggers", "page=list&kind=trigger"},
		{"schedules", "page=list&kind=schedule"},
		{"search", "page=search&q=0"},
		{"search-nothing", "page=search&q=order-42"},
		{"search-unique-key", "page=search&q=" + uniqueKey},
		{"search-schedule", "page=search&q=" + scheduleID},
		{"search-unknown-key", "page=search&q=" + strings.Repeat("a", 64)},
		{"erase", "page=erase&id=0"},
		{"erase-nothing", "page=erase&id=order-42"},
		{"erase-unique-key", "page=erase&id=" + uniqueKey},
		{"erase-schedule", "page=erase&id=" + scheduleID},
		{"limits", "page=limits"},
		{"limits-form", "page=limits&subject=" + url.QueryEscape(string(countersign.NewSubject("trigger", shop.EventStore, tenant(1).Name, "due")))},
		{"story", "page=story&subject=" + job("stuck")},
		{"story-completed", "page=story&subject=" + job("done")},
		{"story-trigger", "page=story&subject=" + url.QueryEscape(string(countersign.NewSubject("trigger", shop.EventStore, tenant(1).Name, "done")))},
		{"action", "page=action&action=retry&subject=" + job("stuck")},
		{"bulk", "page=bulk&kind=job&action=retry"},
		{"audit", "page=audit"},
	}
}

func newConsole(t testing.TB, db store.Backend) (get func(query string) (body string)) {
	t.Helper()
	handler, err := console.New(db, console.Options{Timeout: time.Minute, Authenticate: func(*http.Request) (console.Operator, error) {
		return console.Operator{Name: "ann", MayAct: true, MaySeePayloads: true, MayErase: true, MayChangeLimits: true}, nil
	}})
	require.NoError(t, err)
	return func(query string) string {
		res := httptest.NewRecorder()
		handler.ServeHTTP(res, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/?"+query, nil))
		require.Equal(t, http.StatusOK, res.Code, query)
		return res.Body.String()
	}
}

// addFinished adds completed jobs, owners with published effects, and acts. The owners' ids begin with 0, which is searched for.
func addFinished(t *testing.T, db *meteredDB, tenants, first, end int) {
	t.Helper()
	ctx := t.Context()
	s := db.newProcess()
	concurrently(t, 0, tenants, func(i int) error { return record(ctx, s, tenant(i).Scope(), jobsOf("done", first, end)...) })
	settleAll(t, s, countersign.Scope{EventStore: shop.EventStore}, "done", occurrence.Completed)
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	concurrently(t, first/10, end/10, func(i int) error {
		return errorOf(s.CommitOwner(ctx, durable.Commit{
			Owner: fmt.Sprintf("%05d", i), Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload),
			Effects: []durable.Intent{{ID: "e", Kind: "mail", Payload: payload}},
		}))
	})
	for i := first; i < end; i++ {
		require.NoError(t, s.RecordAct(ctx, audit.Act{Operator: "ann", Action: "look", Subject: "owner/a", Reason: fmt.Sprint(i)}))
	}
	publishAll(t, s)
}

// fillOutbox stores as many published effects as a search for causes looks at.
func fillOutbox(t *testing.T, s engine.Store) {
	t.Helper()
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	concurrently(t, 0, 1000, func(i int) error {
		return errorOf(s.CommitOwner(t.Context(), durable.Commit{
			Owner: fmt.Sprint("sender-", i), Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload),
			Effects: []durable.Intent{{ID: "e", Kind: "mail", Payload: payload}},
		}))
	})
	publishAll(t, s)
}

func publishAll(t *testing.T, s engine.Store) {
	t.Helper()
	for {
		claimed, err := s.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r"})
		require.NoError(t, err)
		if len(claimed) == 0 {
			return
		}
		concurrently(t, 0, len(claimed), func(i int) error {
			return errorOf(s.SettleEffects(t.Context(), relay.SettleEffects{Lease: claimed[i].Lease, Results: []relay.Result{{EffectID: "e", Outcome: durable.Applied}}}))
		})
	}
}

// addKeyAndSchedule adds a job with a unique key and a schedule to the trigger "done" of the first tenant.
func addKeyAndSchedule(t *testing.T, s engine.Store) {
	t.Helper()
	scope := tenant(0).Scope()
	require.NoError(t, record(t.Context(), s, scope, occurrence.Record{Trigger: "done", IdempotencyID: "keyed", UniqueKey: uniqueKey, Payload: []byte("{}")}))
	schedule := occurrence.Schedule{ID: scheduleID, Trigger: "done", Cron: "@yearly"}
	require.NoError(t, s.SetSchedule(t.Context(), occurrence.SetSchedule{Scope: scope, Schedule: schedule}))
}

func TestNoPageOfTheConsoleGrowsWithFinishedRecords(t *testing.T) {
	const tenants = 2
	db := openMetered(t, "memory")
	s := db.newProcess()
	registerTriggers(t, s, "due", "stuck", "done")
	for i := range tenants {
		allowLeases(t, s, tenant(i).Scope(), "done")
		require.NoError(t, record(t.Context(), s, tenant(i).Scope(), append(jobsOf("due", 0, 2), jobsOf("stuck", 0, 2)...)...))
	}
	settleAll(t, s, countersign.Scope{EventStore: shop.EventStore}, "stuck", occurrence.Quarantined)
	addKeyAndSchedule(t, s)
	costs := func() map[string]readCost {
		all := map[string]readCost{}
		for _, page := range consolePages() {
			get := newConsole(t, db.newProcess())
			all[page[0]] = db.costOf(func() { get(page[1]) })
		}
		return all
	}
	// These fill each page, and reach the limits of the searches by cause, key and error. They end at two times, because a list
	// that goes backwards reads less while all its jobs have one time.
	fillOutbox(t, s)
	addFinished(t, db, tenants, 0, 1100)
	db.clock.Advance(time.Hour) // the due jobs are late in both measurements, so the overview has the same cards
	addFinished(t, db, tenants, 1100, 2200)
	db.clock.Advance(2 * time.Hour) // the overview counts the last hour, and outcomes_test.go has the bound of that
	before := costs()
	db.clock.Advance(time.Hour)
	addFinished(t, db, tenants, 2200, 3300)
	db.clock.Advance(2 * time.Hour)
	for name, after := range costs() {
		assert.LessOrEqual(t, after.statements, before[name].statements, name)
		assert.LessOrEqual(t, after.rows, before[name].rows, name)
	}
}
