package fleet

import (
	"slices"
	"testing"
	"time"
)

// BenchmarkLight reports what a job costs a fleet that is mostly idle, including its enqueueing, and how soon its handler begins.
func BenchmarkLight(b *testing.B) {
	for _, w := range []workload{jobs, limitedJobs, tunedRiver, defaultRiver} {
		runLines(b, w, measureLightLoad, 1, 32)
	}
}

func measureLightLoad(f *fleet) {
	f.warmUp(f.pods...)
	before, statements, roundTrips := f.calls.count(), f.network.statements.Load(), f.network.roundTrips.Load()
	time.Sleep(*window)
	var latencies []float64
	for _, c := range f.calls.all()[before:] {
		latencies = append(latencies, c.began.Sub(c.enqueued).Seconds()*1000)
	}
	items := len(latencies)
	if items == 0 {
		f.b.Fatal("no handler has run during the measurement")
	}
	slices.Sort(latencies)
	f.b.ReportMetric(float64(f.network.statements.Load()-statements)/float64(items), "statements/item")
	f.b.ReportMetric(float64(f.network.roundTrips.Load()-roundTrips)/float64(items), "trips/item")
	f.b.ReportMetric(latencies[items/2], "p50-ms")
	f.b.ReportMetric(latencies[items*95/100], "p95-ms")
}

// warmUp starts the pods and a light load. It returns when the pods have handled a few items each, and have had time to catch up.
func (f *fleet) warmUp(senders ...pod) {
	f.fill(1)
	f.start()
	f.startLightLoad(senders...)
	f.await("the warm-up", func() bool { return f.calls.count() >= lightRate+3*len(f.pods) })
	waiting := func() int { return int(f.enqueued.Load()) - f.calls.count() }
	if !eventually(5*time.Second, func() bool { return waiting() <= lightRate/5 }) {
		f.b.Log("the pods don't keep up with the light load; waiting items:", waiting())
	}
}
