package countersigntest_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var acme = countersign.Namespace{EventStore: "shop", Name: "acme"}.Scope()

const queueOfAcme = `the queue of namespace "acme" in event store "shop"`

func TestJobsNamesTheQueueThatItHasNotSearched(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	_, err := occurrence.Define[int]("mail", occurrence.JobOptions{}).Record(t.Context(), db, 1, &occurrence.RecordOptions{ID: "1", Scope: acme})
	require.NoError(t, err)
	_, err = parent.Start(t.Context(), db, "", nil)
	require.NoError(t, err)

	for _, want := range []int{0, 1} {
		assert.Contains(t, failures(t, func(t testing.TB) { countersigntest.Jobs[int](t, db, "mail", want) }), `mail "1" (waiting), in `+queueOfAcme)
		assert.Contains(t, failures(t, func(t testing.TB) { countersigntest.Jobs[int](t, db, "parent", want) }), "whose Trigger is")
	}
	countersigntest.Jobs[int](t, db, "mail", 0, countersign.DefaultScope())
	countersigntest.Jobs[int](t, db, "mail", 1, acme)
	countersigntest.Jobs[int](t, db, "other", 0)
}

func TestFlowInAQueueThatNobodyServesFailsTheTest(t *testing.T) {
	type database = *countersigntest.Database[*memory.Store]
	scenario := func(run func(test database, own, other *occurrence.Worker)) string {
		return failures(t, func(t testing.TB) {
			test := countersigntest.Memory(t)
			db := test.Open()
			_, err := parent.Start(t.Context(), db, "", &occurrence.RecordOptions{ID: "order", Scope: acme})
			require.NoError(t, err)
			own, other := quietWorker(db, countersign.DefaultScope()), quietWorker(db, acme)
			parent.Handle(own, sleeper)
			parent.Handle(other, sleeper)
			run(test, own, other)
		})
	}
	unserved := scenario(func(test database, own, _ *occurrence.Worker) { test.FinishFlows(own) })
	assert.Contains(t, unserved, "serves only the default queue:\n\t"+`flow "parent" with id "order" in `+queueOfAcme)
	assert.Empty(t, scenario(func(test database, own, other *occurrence.Worker) {
		test.RunFlows(own)
		test.RunFlowsFor(own, day)
		test.RunFlowsFor(other, 0)
		test.FinishFlows(own)
	}), "each queue has a worker")
}

func TestRunFlowsWaitsForNamedLimits(t *testing.T) {
	test := countersigntest.Memory(t)
	db := test.Open()
	provider := occurrence.NewLimit("provider", occurrence.LimitOptions{Concurrency: 1, RateLimit: occurrence.RateLimit{Count: 1, Period: time.Second}})
	limits := []*occurrence.Limit{provider}
	mail := occurrence.Define[int]("mail", occurrence.JobOptions{Limits: limits})
	letter := flow.Define[string, string]("letter", flow.Options{Limits: limits})
	deploy := func(onMail func() error) *occurrence.Worker {
		worker := quietWorker(db, countersign.DefaultScope())
		mail.Handle(worker, func(context.Context, int, occurrence.Claimed) error { return onMail() })
		letter.Handle(worker, func(*flow.Run, string) (string, error) { return "", nil })
		return worker
	}
	start := func(n int) {
		for range n {
			_, err := letter.Start(t.Context(), db, "", nil)
			require.NoError(t, err)
		}
	}
	_, err := mail.Record(t.Context(), db, 1, nil)
	require.NoError(t, err)

	// A job has the only place when its process is killed.
	countersigntest.Work(t, deploy(func() error { test.Kill(); return nil }))
	db = test.Open()
	start(1)
	assert.Empty(t, test.RunFlows(deploy(func() error { return nil })))

	// A job pauses the limit, and then the rate spaces the flows.
	test.RunFlowsFor(deploy(func() error { return nil }), time.Minute)
	_, err = mail.Record(t.Context(), db, 2, nil)
	require.NoError(t, err)
	countersigntest.Work(t, deploy(func() error { return provider.Throttled(time.Hour, nil) }))
	pausedAt := test.Now()
	start(3)
	assert.Empty(t, test.RunFlows(deploy(func() error { return nil })))
	assert.WithinRange(t, test.Now(), pausedAt.Add(time.Hour+2*time.Second), pausedAt.Add(time.Hour+3*time.Second))
}
