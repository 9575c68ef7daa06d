package fleet

import (
	"flag"
	"testing"
	"time"
)

var slowdown = flag.Int("slow", 10, "a backlog multiplies -delay and -work by this, so that one machine has enough CPU for all pods")

// maxWarmUp lets a fleet with a low throughput get its figure in about the same time as the others.
const maxWarmUp = 6 * time.Second

// BenchmarkBacklog reports the throughput as a share of the ideal, in which no slot ever waits for the database. That is the share
// of busy slots. Unlike a count of items, it doesn't depend on the durations that the handlers happen to draw.
func BenchmarkBacklog(b *testing.B) {
	for _, w := range []workload{jobs, tunedRiver, limitedJobs} {
		runLines(b, w, measureBacklog, 1, 8, 32)
	}
	for _, w := range []workload{perKeyJobs, flows, relays, remoteWorkers} {
		runLines(b, w, measureBacklog, 1, 32)
	}
	runLines(b, mongoJobs, measureMongoBacklog, 1, 8, 32)
	runLines(b, mongoLimit, measureMongoBacklog, 1, 32)
}

func measureBacklog(f *fleet) { measureSlowBacklog(f, *slowdown, *window) }

// measureMongoBacklog runs slower still, because that server needs more CPU time for a job.
func measureMongoBacklog(f *fleet) { measureSlowBacklog(f, 4**slowdown, 4**window) }

func measureSlowBacklog(f *fleet, slowdown int, window time.Duration) {
	// These are items for each slot. The warm-up runs at full speed, and lets the connections prepare their statements.
	const warmUp, settling, spare = 3, 2, 3
	work := *meanWork * time.Duration(slowdown)
	backlog := f.slots() * (warmUp + settling + int(window/work) + spare)
	f.fill(backlog)
	f.start()
	f.await("the first item", func() bool { return f.calls.count() > 0 })
	eventually(maxWarmUp, func() bool { return f.calls.count() >= warmUp*f.slots() })
	f.setSlowdown(slowdown)
	time.Sleep(settling * work)

	began, calls, roundTrips := time.Now(), f.calls.count(), f.network.roundTrips.Load()
	time.Sleep(window)
	if f.calls.count() >= backlog {
		f.b.Fatal("the backlog ran out during the measurement")
	}
	items := float64(f.calls.count() - calls)
	f.b.ReportMetric(f.calls.busySlots(began, window)/float64(f.slots()), "of-ideal")
	f.b.ReportMetric(items/time.Since(began).Seconds(), "items/s")
	f.b.ReportMetric(float64(f.network.roundTrips.Load()-roundTrips)/items, "trips/item")
}
