package readmodels

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
)

// rebuildVariable is the environment variable that passes a [rebuild] to TestRebuildProcess.
const rebuildVariable = "COUNTERSIGN_BENCH_REBUILD"

type rebuild struct {
	Database database
	Builder  string
}

// BenchmarkRebuild builds a read model from 100,000 events, and from a million. Each build has a process of its own, so
// that its peak memory leaves out the filling of the store.
func BenchmarkRebuild(b *testing.B) {
	onEachKind(b, func(b *testing.B, kind string) {
		for builder, fill := range map[string]filler{"NewTxPageObserver": fillLog, "NewTxPages": fillOwners(10)} {
			b.Run(builder, func(b *testing.B) {
				r := rebuild{newDatabase(b, kind), builder}
				db := r.Database.openStore(b)
				stored := 0
				for _, events := range []int{100_000, 1_000_000} {
					fill(b, db, stored, scaled(events))
					stored = scaled(events)
					r.Database.updateStatistics(b)
					b.Run(fmt.Sprint("events=", events), func(b *testing.B) {
						for b.Loop() {
							r.measure(b)
							r.Database.takeSales(b, stored)
						}
					})
				}
			})
		}
	})
}

func (r rebuild) measure(b *testing.B) {
	encoded, err := json.Marshal(r)
	must(b, err)
	cmd := exec.CommandContext(b.Context(), os.Args[0], "-test.run=^TestRebuildProcess$")
	cmd.Env = append(cmd.Environ(), rebuildVariable+"="+string(encoded))
	cmd.Stderr = os.Stderr
	output, err := cmd.Output()
	if err != nil {
		b.Fatalf("%v: %s", err, output)
	}
	var seconds, peakKiB float64
	_, err = fmt.Sscan(string(output), &seconds, &peakKiB)
	must(b, err)
	b.ReportMetric(seconds, "s")
	b.ReportMetric(peakKiB/1024, "MiB")
}

// TestRebuildProcess prints the seconds of one build, and the peak of the process's resident memory in KiB.
func TestRebuildProcess(t *testing.T) {
	if os.Getenv(rebuildVariable) == "" {
		t.Skip("a benchmark runs it")
	}
	var r rebuild
	must(t, json.Unmarshal([]byte(os.Getenv(rebuildVariable)), &r))
	db := r.Database.openStore(t)
	began := time.Now()
	must(t, builders[r.Builder](t.Context(), db))
	took := time.Since(began)
	status, err := os.ReadFile("/proc/self/status")
	must(t, err)
	_, peak, _ := strings.Cut(string(status), "VmHWM:")
	fmt.Println(took.Seconds(), strings.Fields(peak)[0])
}

// BenchmarkCommandDuringRebuild times the commands of one caller while read models are built one after another.
func BenchmarkCommandDuringRebuild(b *testing.B) {
	onEachKind(b, func(b *testing.B, kind string) {
		ours := newDatabase(b, kind)
		db := ours.openStore(b)
		fillLog(b, db, 0, scaled(20_000))
		fillOwners(10)(b, db, 0, scaled(20_000))
		ours.updateStatistics(b)
		host := durable.NewHost(db, cartMachine, &durable.HostOptions{Create: true})
		for name, build := range builders {
			b.Run(name, func(b *testing.B) {
				ctx, stop := context.WithCancel(b.Context())
				var building sync.WaitGroup
				defer building.Wait()
				defer stop()
				building.Go(func() {
					var err error
					for err == nil {
						err = build(ctx, db)
					}
					if ctx.Err() == nil {
						b.Error(err)
					}
				})
				var millis []float64
				for b.Loop() {
					time.Sleep(2 * time.Millisecond)
					began := time.Now()
					must(b, sendCommand(ctx, host, "probe"))
					millis = append(millis, time.Since(began).Seconds()*1000)
				}
				b.ReportMetric(percentile(millis, 50), "p50-ms")
				b.ReportMetric(percentile(millis, 99), "p99-ms")
			})
		}
	})
}
