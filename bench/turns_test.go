package bench

import (
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// A turn lets one side work for a while, and returns its rate per second.
type turn func() float64

// compareTurns gives each side one turn in every iteration, and reports the medians of their rates, and the median
// and the range of the ratios. The sides alternate in going first, so that a change in the machine's speed or in the
// size of the tables favours neither.
func compareTurns(b *testing.B, unit, ratio string, this, peer turn) {
	var rates, peerRates, ratios []float64
	for b.Loop() {
		var rate, peerRate float64
		if len(ratios)%2 == 0 {
			rate = this()
			peerRate = peer()
		} else {
			peerRate = peer()
			rate = this()
		}
		rates = append(rates, rate)
		peerRates = append(peerRates, peerRate)
		ratios = append(ratios, rate/peerRate)
	}
	b.ReportMetric(0, "ns/op") // it would count both sides
	b.ReportMetric(median(rates), unit)
	b.ReportMetric(median(peerRates), "peer/s")
	b.ReportMetric(median(ratios), ratio)
	b.ReportMetric(slices.Min(ratios), ratio+"-min")
	b.ReportMetric(slices.Max(ratios), ratio+"-max")
}

func median(all []float64) float64 { return percentile(all, 50) }

func percentile(all []float64, percent int) float64 {
	return slices.Sorted(slices.Values(all))[len(all)*percent/100]
}

// scaled returns a size, or a twentieth of it with -short, which only shows that a benchmark works.
func scaled[T int | time.Duration](size T) T {
	if testing.Short() {
		return size / 20
	}
	return size
}

// callFor lets some callers repeat a call for a while, and returns the number of calls. Each caller makes at least one.
func callFor(b *testing.B, callers int, length time.Duration, call func() error) int {
	var calls atomic.Int64
	var running sync.WaitGroup
	end := time.Now().Add(length)
	for range callers {
		running.Go(func() {
			for isFirst := true; isFirst || time.Now().Before(end); isFirst = false {
				if err := call(); err != nil {
					b.Error(err)
					return
				}
				calls.Add(1)
			}
		})
	}
	running.Wait()
	if b.Failed() {
		b.FailNow()
	}
	return int(calls.Load())
}
