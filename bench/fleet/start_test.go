package fleet

import (
	"testing"
	"time"

	"github.com/countersign/countersign/store/postgres"
)

// BenchmarkStart starts all pods at once, with open stores and a backlog. It reports how long they take to begin as many jobs as
// they have slots, and the warnings that they log.
func BenchmarkStart(b *testing.B) {
	for _, w := range []workload{jobs, perKeyJobs, manyKinds, tunedRiver} {
		runLines(b, w, measureStart, 32)
	}
}

func measureStart(f *fleet) {
	f.fill(2 * f.slots())
	began := time.Now()
	f.start()
	f.await("the first jobs", func() bool { return f.calls.count() >= f.slots() })
	f.b.ReportMetric(time.Since(began).Seconds(), "start-s")
	f.await("the end of the backlog", func() bool { return f.calls.count() >= int(f.enqueued.Load()) })
	if !testing.Short() { // a wait for a lock is logged only when it times out
		time.Sleep(time.Until(began.Add(postgres.DefaultBusyTimeout + time.Second)))
	}
}
