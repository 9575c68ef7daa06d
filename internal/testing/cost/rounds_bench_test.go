package cost_test

import (
	"slices"
	"testing"
	"time"
)

var serverBackends = []string{"sqlite", "postgres", "mongo"}

// lateRound returns the round that is compared with an early one.
func lateRound() int {
	if testing.Short() {
		return 60
	}
	return 10_000
}

func median(all []float64) float64 { return slices.Sorted(slices.Values(all))[len(all)/2] }

// A playedRound is what a round has cost, with the sending of its signals.
type playedRound struct {
	wholeCost
	took time.Duration
}

func (s *subscription) measureRound() playedRound {
	began := time.Now()
	cost := s.db.wholeCostOf(s.playRound)
	return playedRound{cost, time.Since(began)}
}

// BenchmarkLateRound compares a flow that has really played 10,000 rounds with one in its 10th round. Each has its own database, and
// nothing is pruned or vacuumed by hand. In an iteration, a new flow and the old one play ten rounds in turns, and the last pair counts.
// So both have warm caches, and a change in the machine's speed favours neither.
func BenchmarkLateRound(b *testing.B) {
	const earlyRound = 10
	for _, backend := range serverBackends {
		b.Run(backend, func(b *testing.B) {
			began := time.Now()
			old := newBiller(b, openMetered(b, backend)).start()
			old.playUntil(lateRound())
			setUp := time.Since(began)
			others := newBiller(b, openMetered(b, backend))

			var times, readRows, writtenRows, milliseconds []float64
			for b.Loop() {
				young := others.start()
				pair := []*subscription{young, old}
				if len(times)%2 == 1 {
					slices.Reverse(pair)
				}
				last := map[*subscription]playedRound{}
				for range earlyRound {
					for _, s := range pair {
						last[s] = s.measureRound()
					}
				}
				early, late := last[young], last[old]
				times = append(times, late.took.Seconds()/early.took.Seconds())
				readRows = append(readRows, float64(late.read.rows)/float64(early.read.rows))
				writtenRows = append(writtenRows, float64(late.written.rows)/float64(early.written.rows))
				milliseconds = append(milliseconds, 1000*late.took.Seconds())
			}
			old.requireStatus()
			b.ReportMetric(0, "ns/op") // it would count both sides
			b.ReportMetric(median(times), "x-time")
			b.ReportMetric(median(readRows), "x-read")
			b.ReportMetric(median(writtenRows), "x-written")
			b.ReportMetric(median(milliseconds), "ms/round")
			b.ReportMetric(setUp.Seconds(), "s-set-up")
		})
	}
}

// BenchmarkSizeUnderRetention reports what a store with one flow has in round 2,000, when it has all the closed names that it keeps,
// and in round 10,000. Retention keeps finished jobs for 100 rounds.
func BenchmarkSizeUnderRetention(b *testing.B) {
	late := lateRound()
	kept := max(late/100, 4)
	for _, backend := range allBackends {
		b.Run(backend, func(b *testing.B) {
			for b.Loop() {
				s := newBiller(b, openMetered(b, backend)).start()
				first := s.sizeUnderRetention(late/5, kept)
				second := s.sizeUnderRetention(late, kept)
				b.ReportMetric(float64(first.rows), "rows-early")
				b.ReportMetric(float64(second.rows), "rows-late")
				b.ReportMetric(float64(first.bytes), "bytes-early")
				b.ReportMetric(float64(second.bytes), "bytes-late")
			}
		})
	}
}
