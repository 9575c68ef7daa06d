// Package cost lets tests check how much memory a verdict on some input takes. Its own tests send the most
// expensive inputs that we know through the public API. They also count what operations read, and
// measure the heap, on a store and on one that is ten times as large. On the servers, they count the round trips
// of batches, of requests that come alone, and of operations whose cached rows another process has changed.
// TestIdleCosts has the table of what the loops and the monitor read while records only wait.
// TestMemoryOfRunnersWithABacklog has the table of what each runner holds of a backlog of large payloads.
package cost

import (
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"testing"
)

// MiB is the size of input for which the bound is promised.
const MiB = 1 << 20

// factor is how many bytes may be allocated for each byte of input.
const factor = 128

// IsMeasurable is false under the race detector, where a [sync.Pool] drops values on purpose.
var IsMeasurable = sync.OnceValue(func() bool {
	info, ok := debug.ReadBuildInfo()
	return !ok || !slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
})

// Check runs f, and fails the test if that allocates more than 128 times size. It returns the allocated bytes.
// All goroutines count, so the test must not be parallel.
func Check(t testing.TB, size int, f func()) uint64 {
	t.Helper()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	allocated := after.TotalAlloc - before.TotalAlloc
	if limit := factor * uint64(size); allocated > limit && IsMeasurable() {
		t.Errorf("%d KiB were allocated, and %d KiB are allowed", allocated>>10, limit>>10)
	}
	return allocated
}
