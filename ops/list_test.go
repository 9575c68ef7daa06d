package ops_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func tenant(i int) countersign.Scope {
	return countersign.Namespace{EventStore: "shop", Name: fmt.Sprint("t", i)}.Scope()
}

// newShop returns a store with the triggers a and b.
func newShop(t *testing.T) *memory.Store {
	t.Helper()
	db := memory.New()
	anything := []byte("true")
	_, err := db.RegisterTriggers(t.Context(), trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: "a", Schema: anything}, {ID: "b", Schema: anything}}})
	require.NoError(t, err)
	return db
}

func record(t *testing.T, db store.Backend, scope countersign.Scope, r occurrence.Record) countersign.Subject {
	t.Helper()
	r.Payload = []byte("1")
	recorded, err := db.RecordOccurrences(t.Context(), occurrence.RecordOccurrences{Scope: scope, Records: []occurrence.Record{r}})
	require.NoError(t, err)
	require.NoError(t, recorded[0].Err)
	return countersign.NewSubject(countersign.JobSubject, recorded[0].ID)
}

// end claims the next job of a queue, and completes or quarantines it.
func end(t *testing.T, db store.Backend, scope countersign.Scope, state occurrence.State) {
	t.Helper()
	jobs, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: scope, Worker: "w"})
	require.NoError(t, err)
	require.Len(t, jobs, 1)
	if state == occurrence.Completed {
		_, err = db.CompleteOccurrence(t.Context(), occurrence.CompleteOccurrence{Scope: scope, Lease: jobs[0].Lease})
	} else {
		_, err = db.FailOccurrence(t.Context(), occurrence.FailOccurrence{Scope: scope, Lease: jobs[0].Lease, Error: "no", Never: true})
	}
	require.NoError(t, err)
}

// listAll returns the items of all pages.
func listAll(t *testing.T, db store.Backend, f ops.Filter) (all []ops.Item) {
	t.Helper()
	for {
		page, err := ops.List(t.Context(), db, f)
		require.NoError(t, err)
		all = append(all, page.Items...)
		if page.Next == "" {
			return all
		}
		f.After = page.Next
	}
}

func subjects(items []ops.Item) (all []countersign.Subject) {
	for _, i := range items {
		all = append(all, i.Subject)
	}
	return all
}

// Jobs end in bursts in which the clock stands still, so many have the same time, and some the same number.
func TestJobsOfAllTenantsAreInOneOrder(t *testing.T) {
	tier.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		db := newShop(t)
		random := rand.New(rand.NewPCG(3, 4))
		for i := range 150 {
			if random.IntN(12) == 0 {
				time.Sleep(time.Duration(random.Int64N(1<<random.IntN(45))) + time.Microsecond)
			}
			scope := tenant(random.IntN(1 + random.IntN(9)))
			record(t, db, scope, occurrence.Record{Trigger: []string{"a", "b"}[random.IntN(2)], IdempotencyID: fmt.Sprint(i)})
			end(t, db, scope, occurrence.Completed)
			if i == 70 {
				time.Sleep(time.Hour)
				_, err := db.PruneOccurrences(t.Context(), occurrence.PruneOccurrences{Scope: tenant(0), State: occurrence.Completed, Age: time.Minute})
				require.NoError(t, err)
			}
		}
		whole := listAll(t, db, ops.Filter{State: occurrence.Completed, Limit: 1000})
		require.Len(t, whole, 150)
		require.True(t, slices.IsSortedFunc(whole, func(a, b ops.Item) int { return a.Since.Compare(b.Since) }))
		middle := whole[80].Since
		for name, c := range map[string]struct {
			filter ops.Filter
			has    func(ops.Item) bool
		}{
			"all":     {ops.Filter{}, func(ops.Item) bool { return true }},
			"name":    {ops.Filter{Name: "b"}, func(i ops.Item) bool { return strings.HasPrefix(i.Title, "b ") }},
			"tenant":  {ops.Filter{Tenant: "t1"}, func(i ops.Item) bool { return i.Tenant == "t1" }},
			"trigger": {ops.Filter{Trigger: "trigger/shop/t0/a"}, func(i ops.Item) bool { return i.Tenant == "t0" && i.Name == "a" }},
			"since":   {ops.Filter{Since: middle}, func(i ops.Item) bool { return !i.Since.Before(middle) }},
		} {
			want := subjects(slices.DeleteFunc(slices.Clone(whole), func(i ops.Item) bool { return !c.has(i) }))
			require.NotEmpty(t, want, name)
			for _, limit := range []int{1, 7, 40} {
				f := c.filter
				f.State = occurrence.Completed
				f.Limit = limit
				require.Equal(t, want, subjects(listAll(t, db, f)), "%s, limit %d", name, limit)
				f.Newest = true
				newest := subjects(listAll(t, db, f))
				slices.Reverse(newest)
				require.Equal(t, want, newest, "%s, newest, limit %d", name, limit)
			}
		}
	})
}

func TestWaitingJobsAreInTheOrderOfTheirClaims(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newShop(t)
		later := record(t, db, tenant(0), occurrence.Record{Trigger: "a", IdempotencyID: "later", NotBefore: time.Now().Add(time.Hour)})
		first := record(t, db, tenant(1), occurrence.Record{Trigger: "a", IdempotencyID: "first"})
		time.Sleep(time.Second)
		second := record(t, db, tenant(0), occurrence.Record{Trigger: "b", IdempotencyID: "second"})
		urgent := record(t, db, tenant(2), occurrence.Record{Trigger: "a", IdempotencyID: "urgent", Priority: 5})
		for limit := 1; limit <= 5; limit++ {
			assert.Equal(t, []countersign.Subject{urgent, first, second, later}, subjects(listAll(t, db, ops.Filter{State: occurrence.Waiting, Limit: limit})))
		}
		assert.Equal(t, []countersign.Subject{urgent, second}, subjects(listAll(t, db, ops.Filter{State: occurrence.Waiting, Since: time.Now()})))
	})
}

// As subjects, t1 comes after t1-x and before t10.
func TestPagesOfTriggersHaveEachOnceAndInOrder(t *testing.T) {
	db := newShop(t)
	scopes := []countersign.Scope{countersign.Application("shop"), countersign.Namespace{EventStore: "shop", Name: "t1-x"}.Scope()}
	for i := range 25 {
		scopes = append(scopes, tenant(i))
	}
	want := map[string][]countersign.Subject{}
	for i, scope := range scopes {
		for _, name := range []string{"a", "b"}[:1+min(i%3, 1)] {
			record(t, db, scope, occurrence.Record{Trigger: name, IdempotencyID: "1"})
			subject := countersign.NewSubject(countersign.TriggerSubject, "shop", scope.Namespace, name)
			want[""] = append(want[""], subject)
			want[name] = append(want[name], subject)
		}
	}
	for name, all := range want {
		slices.Sort(all)
		for _, limit := range []int{1, 2, 7, 100} {
			assert.Equal(t, all, subjects(listAll(t, db, ops.Filter{Kind: "trigger", Name: name, Limit: limit})), "%q, %d", name, limit)
		}
	}
}

func TestListsOfOtherKinds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := stuck(t)
		ctx := t.Context()
		eu := countersign.Namespace{EventStore: "shop", Name: "eu"}.Scope()
		for id, cron := range map[string]string{"nightly": "0 3 * * *", "off": "0 0 30 2 *"} {
			require.NoError(t, db.SetSchedule(ctx, occurrence.SetSchedule{Scope: eu, Schedule: occurrence.Schedule{ID: id, Trigger: "t", Cron: cron, Payload: []byte("1")}}))
		}
		_, err := db.CommitOwner(ctx, durable.Commit{
			Owner: "o", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload), Effects: []durable.Intent{{ID: "a", Kind: "mail", Payload: payload}, {ID: "b", Kind: "sms", Payload: payload}},
		})
		require.NoError(t, err)
		claimed, err := db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r"})
		require.NoError(t, err)
		_, err = db.SettleEffects(ctx, relay.SettleEffects{Lease: claimed[0].Lease, Failed: "a", Error: "away"})
		require.NoError(t, err)
		terms := ack.Terms{Effect: ack.Reproducible, Lease: time.Minute}
		for _, req := range []ack.AdmitDelivery{
			{Key: "pay:bad", Delivery: "d1", Malformed: "no JSON"}, {Key: "ship:bad", Delivery: "d2", Malformed: "no JSON"},
			{Key: "pay:slow", Delivery: "d3", Fingerprints: []ack.Fingerprint{{Version: 1}}},
		} {
			req.Owner = "w"
			req.Terms = terms
			_, err = db.AdmitDelivery(ctx, req)
			require.NoError(t, err)
		}
		_, err = ops.Do(ctx, db, ops.Decision{Action: ops.Pause, Subject: "trigger/shop/eu/t", Operator: "ann", Reason: "r"})
		require.NoError(t, err)

		for f, want := range map[ops.Filter][]countersign.Subject{
			{Kind: "schedule"}:                                {"schedule/shop/eu/nightly", "schedule/shop/eu/off"},
			{Kind: "schedule", State: "failing"}:              nil,
			{Kind: "schedule", Trigger: "trigger/shop//t"}:    nil,
			{Kind: "trigger"}:                                 {"trigger/shop//t", "trigger/shop/eu/t"},
			{Kind: "trigger", State: "paused"}:                {"trigger/shop/eu/t"},
			{Kind: "effect", State: "pending"}:                {"effect/o/a", "effect/o/b"},
			{Kind: "effect", State: "pending", Name: "sms"}:   {"effect/o/b"},
			{Kind: "effect", State: "retrying"}:               {"effect/o/a"},
			{Kind: "partition", Name: "observer 1"}:           {"partition/shop/eu/log/observer%201/a%20b%2F1"},
			{Kind: "partition", State: "quarantined"}:         nil,
			{Kind: "delivery", State: "refused"}:              {"delivery/pay:bad", "delivery/ship:bad"},
			{Kind: "delivery", Name: "pay"}:                   {"delivery/pay:bad"},
			{Kind: "delivery", State: "refused", Name: "pay"}: {"delivery/pay:bad"},
			{Kind: "delivery", State: "waiting"}:              nil,
			{Kind: "delivery", State: "running"}:              {"delivery/pay:slow"},
			{Kind: "delivery", State: "terminal_failure"}:     {"delivery/a%20b%2F1"},
			{Since: time.Now().Add(time.Second), Name: "pay"}: nil,
		} {
			for _, f.Limit = range []int{1, 100} {
				items := listAll(t, db, f)
				assert.Equal(t, want, subjects(items), "%+v", f)
				for _, i := range items {
					assert.Equal(t, i.State, show(t, db, i.Subject).Items[0].State)
				}
			}
		}
		schedules := listAll(t, db, ops.Filter{Kind: "schedule"})
		assert.Equal(t, 3, schedules[0].Due.UTC().Hour())
		assert.Equal(t, "It never ticks.", schedules[1].Note)
	})
}

// Status and List agree also about what nobody has touched for long.
func TestWhatStatusCountsIsListed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newShop(t)
		ctx := t.Context()
		for key, effect := range map[string]ack.EffectShape{"g:silent": ack.Reproducible, "g:call": ack.ExternalWithKey} {
			_, err := db.AdmitDelivery(ctx, ack.AdmitDelivery{Key: key, Delivery: "d", Owner: "w", Attempt: "a", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: ack.Terms{Effect: effect, Lease: time.Minute}})
			require.NoError(t, err)
		}
		require.NoError(t, db.SetSchedule(ctx, occurrence.SetSchedule{Scope: tenant(0), Schedule: occurrence.Schedule{ID: "s", Trigger: "a", Cron: "@hourly", Payload: []byte("1")}}))
		_, err := db.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: "a", Schema: []byte("false")}}})
		require.NoError(t, err)
		for _, step := range []struct {
			after time.Duration
			stuck int
		}{{0, 0}, {2 * time.Minute, 1}, {2 * time.Hour, 3}} {
			time.Sleep(step.after)
			_, err = db.TickSchedules(ctx, tenant(0))
			require.NoError(t, err)
			backlogs, err := ops.Status(ctx, db)
			require.NoError(t, err)
			counted := 0
			for _, b := range backlogs {
				counted += b.Stuck
			}
			assert.Equal(t, step.stuck, counted)
			assert.Len(t, listAll(t, db, ops.Filter{}), step.stuck)
		}
		assert.Equal(t, []countersign.Subject{"delivery/g:call"}, subjects(listAll(t, db, ops.Filter{Kind: "delivery", State: "effect_indeterminate"})))
	})
}

func TestWrongFiltersAreMalformed(t *testing.T) {
	db := stuck(t)
	filters := []ops.Filter{
		{Kind: "effect", Trigger: "trigger/shop/eu/t"}, {State: "parked"}, {Newest: true}, {State: occurrence.Waiting, Newest: true}, {Name: "\x00"}, {Tenant: "\xff"},
		{After: "job 9.0.0.0.0.0.0"}, {After: "job x"}, {After: "partition job/1"}, {After: "effect x"},
		{Kind: "effect", State: "pending", After: "effect 1.1.1.ff"}, {Kind: "effect", State: "retrying", After: "effect x"},
	}
	for _, f := range filters {
		_, err := ops.List(t.Context(), db, f)
		assert.ErrorIs(t, err, countersign.ErrMalformed, "%+v", f)
	}
}

// A oneTenant store hides the other queues.
type oneTenant struct{ store.Wrapper }

func (oneTenant) ListQueues(context.Context) ([]countersign.Scope, error) {
	return []countersign.Scope{countersign.Application("shop")}, nil
}

func TestStoresBehindWrappers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := stuck(t)
		whole := listAll(t, db, ops.Filter{})
		for _, limit := range []int{1, 100} {
			assert.ElementsMatch(t, whole, listAll(t, adapter.Of(db), ops.Filter{Limit: limit}))
		}
		want, err := ops.Find(t.Context(), db, "a b/1")
		require.NoError(t, err)
		found, err := ops.Find(t.Context(), adapter.Of(db), "a b/1")
		require.NoError(t, err)
		assert.Equal(t, want, found)
		story, err := ops.Show(t.Context(), adapter.Of(db), whole[0].Subject, ops.ShowOptions{})
		require.NoError(t, err)
		wantStory := show(t, db, whole[0].Subject)
		wantStory.Unknown = []string{"This store can't be searched for the outbox messages that a record has sent."}
		assert.Equal(t, wantStory, story)

		assert.Len(t, listAll(t, oneTenant{store.Wrap(db)}, ops.Filter{Kind: "job"}), 1)
	})
}
