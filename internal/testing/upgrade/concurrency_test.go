//go:build unix

package upgrade

import (
	"bytes"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Release 0.13 has written this export. The default queue and the tenant eu have the same kinds, each named after what
// was done to it. Its workers have run all but "plain" and "configured 32 first".
const limitsRelease, limitsFile = "4fd670cb", "limits.jsonl.gz"

var limitedQueues = []countersign.Scope{countersign.DefaultScope(), {EventStore: "default", Namespace: "eu"}}

// liftedLimits returns the concurrency of each kind after the upgrade.
func liftedLimits(queue countersign.Scope) map[string]int {
	const none = occurrence.Unlimited
	want := map[string]int{
		"default": none, "paused": none, "configured attempts": none, "plain": 1, "code 32": 32, "code 20": 20,
		"configured 5": 5, "configured 32": 32, "configured 32 first": 32, "configured unlimited": none,
		"overridden 32": 32, "overridden 5": 5,
	}
	if queue == countersign.DefaultScope() { // only a tenant's row says who has chosen its 32
		want["configured 32"] = none
	}
	return want
}

func concurrenciesIn(t *testing.T, db occurrence.Operations, queue countersign.Scope) map[string]int {
	t.Helper()
	kinds, err := db.ReadQueue(t.Context(), queue)
	require.NoError(t, err)
	found := map[string]int{}
	for _, kind := range kinds {
		found[kind.Trigger] = kind.Settings.LiveLeases
	}
	return found
}

// deploy lets a worker claim each kind but the plain one. Those without a concurrency in 0.13 now have this one.
func deploy(t *testing.T, db *memory.Store, queue countersign.Scope, concurrency int) {
	t.Helper()
	for kind := range liftedLimits(queue) {
		if kind == "plain" {
			continue
		}
		d := occurrence.Definition{LiveLeases: concurrency}
		if inCode := map[string]int{"code 32": 32, "code 20": 20}[kind]; inCode > 0 {
			d.LiveLeases = inCode
		}
		_, err := occurrence.Define[int](kind, occurrence.JobOptions{}).Record(t.Context(), db, 1, &occurrence.RecordOptions{Scope: queue})
		require.NoError(t, err)
		_, err = db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{
			Scope: queue, Worker: "w", Triggers: []string{kind}, Definitions: map[string]occurrence.Definition{kind: d},
		})
		require.NoError(t, err)
	}
}

func importedLimits(t *testing.T, export []byte) *memory.Store {
	db := memory.New()
	require.NoError(t, storeadmin.Import(t.Context(), db.Store, bytes.NewReader(export)))
	return db
}

func TestUpgradeLiftsOnlyTheDefaultConcurrency(t *testing.T) {
	t.Parallel()
	db := importedLimits(t, fixture(t, limitsRelease, limitsFile))
	for _, queue := range limitedQueues {
		assert.Equal(t, liftedLimits(queue), concurrenciesIn(t, db, queue), "%+v", queue)
	}
}

func TestWorkersKeepTheLimitsThatTheUpgradeHasLeft(t *testing.T) {
	t.Parallel()
	for _, concurrency := range []int{0, 32} { // the same code, or the upgrade step
		db := importedLimits(t, fixture(t, limitsRelease, limitsFile))
		for _, queue := range limitedQueues {
			want := liftedLimits(queue)
			for kind, limit := range want {
				if concurrency > 0 && limit == occurrence.Unlimited && kind != "configured unlimited" {
					want[kind] = concurrency
				}
			}
			deploy(t, db, queue, concurrency)
			assert.Equal(t, want, concurrenciesIn(t, db, queue), "%d in the code, %+v", concurrency, queue)
		}
	}
}

func TestResetOfAnOldOverrideLeavesNoLimit(t *testing.T) {
	t.Parallel()
	db := importedLimits(t, fixture(t, limitsRelease, limitsFile))
	for _, queue := range limitedQueues {
		subject := countersign.NewSubject(countersign.TriggerSubject, queue.EventStore, queue.Namespace, "overridden 5")
		_, err := ops.ChangeLimits(t.Context(), db, ops.LimitsChange{Subject: subject, Reset: true, Operator: "ann", Reason: "over"})
		require.NoError(t, err)
		assert.Equal(t, occurrence.Unlimited, concurrenciesIn(t, db, queue)["overridden 5"])
	}
}

// Each import runs the backfill again.
func TestLimitOf32ThatIsConfiguredAfterTheUpgradeStays(t *testing.T) {
	t.Parallel()
	db := importedLimits(t, fixture(t, limitsRelease, limitsFile))
	queue := countersign.DefaultScope()
	want := liftedLimits(queue)
	for _, kind := range []string{"default", "configured 5", "configured unlimited"} {
		_, err := db.ConfigureTrigger(t.Context(), occurrence.ConfigureTrigger{Scope: queue, Trigger: kind, LiveLeases: 32})
		require.NoError(t, err)
		want[kind] = 32
	}
	deploy(t, db, queue, 0)
	assert.Equal(t, want, concurrenciesIn(t, importedLimits(t, exportOf(t, db.Store)), queue))
}
