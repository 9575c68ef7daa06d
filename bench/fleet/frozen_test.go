package fleet

import (
	"flag"
	"testing"
	"time"
)

var maxFreeze = flag.Duration("freeze", 10*time.Second, "after how long a frozen pod that stops the others is thawed")

// BenchmarkFrozen freezes a pod under a light load, and reports how long the others take to begin ten new items. Enqueueing those
// takes a third of a second. The metric "gave-up" is 1 if they had not done so after -freeze.
//
// The pod freezes when the database hands it an item, and in further trials some round trips later. The worst trial counts, so the
// result doesn't depend on whether a claim takes its locks before or after it reads the payload.
func BenchmarkFrozen(b *testing.B) {
	for _, w := range []workload{jobs, tunedRiver, limitedJobs, perKeyJobs, flows, relays, remoteWorkers, mongoJobs, mongoLimit} {
		runLines(b, w, measureFrozen, 8)
	}
}

func measureFrozen(f *fleet) {
	const trials = 8
	f.warmUp(f.producer)
	var worst time.Duration
	gaveUp := 0.0
	for roundTrips := range trials {
		worst = max(worst, f.freezeOnePod(roundTrips))
		if worst >= *maxFreeze {
			gaveUp = 1
			break
		}
	}
	f.b.ReportMetric(worst.Seconds(), "stall-s")
	f.b.ReportMetric(gaveUp, "gave-up")
}

// freezeOnePod is one trial.
func (f *fleet) freezeOnePod(roundTrips int) time.Duration {
	frozen := newFreeze(roundTrips)
	f.network.freeze.Store(frozen)
	defer frozen.thaw()
	marked := f.newItem()
	marked.Marker = frozen.marker
	must(f.b, f.producer.enqueue(f.b.Context(), marked))
	f.await("a pod to freeze", frozen.hasBegun)
	began := time.Now()
	eventually(*maxFreeze, func() bool { return f.calls.countEnqueuedAfter(began) >= 10 })
	return time.Since(began)
}
