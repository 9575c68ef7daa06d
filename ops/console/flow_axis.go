package console

import (
	"slices"
	"time"

	"github.com/countersign/countersign/ops"
)

const (
	// maxWaitRatio is how many times longer than its work a flow can wait before the axis shortens the waits.
	maxWaitRatio = 3

	// longWait is more than the usual wait for a worker. An axis without a longer wait stays linear.
	longWait = time.Second
)

// A timeAxis places the bars of a flow. It is linear, except that it shortens long waits. Otherwise a step that is held
// for an hour would squeeze the steps that took seconds into dots.
type timeAxis struct {
	times     []time.Time     // at which a bar begins or ends, in order
	offsets   []time.Duration // of those times on the axis
	shortened []time.Duration // the offset of the middle of each shortened wait
}

// newTimeAxis needs at least one step.
func newTimeAxis(steps []ops.FlowStep) timeAxis {
	a := timeAxis{offsets: []time.Duration{0}}
	for _, s := range steps {
		a.times = append(a.times, s.From, s.To)
	}
	slices.SortFunc(a.times, time.Time.Compare)
	a.times = slices.CompactFunc(a.times, time.Time.Equal)
	waits := a.findWaits(steps)
	maxWait := a.maxWait(waits)
	for n, wait := range waits {
		length := a.times[n+1].Sub(a.times[n])
		if wait > maxWait {
			length = maxWait
			a.shortened = append(a.shortened, a.offsets[n]+length/2)
		}
		a.offsets = append(a.offsets, a.offsets[n]+length)
	}
	return a
}

// findWaits returns the length of each interval between two times of the axis, or 0 if a step has worked in it.
func (a timeAxis) findWaits(steps []ops.FlowStep) []time.Duration {
	changes := make([]int, len(a.times)) // of the number of steps at work
	for _, s := range steps {
		if isWork(s) {
			changes[a.indexOf(s.From)]++
			changes[a.indexOf(s.To)]--
		}
	}
	waits := make([]time.Duration, len(a.times)-1)
	working := 0
	for n := range waits {
		working += changes[n]
		if working == 0 {
			waits[n] = a.times[n+1].Sub(a.times[n])
		}
	}
	return waits
}

// isWork reports whether a step has spent its time working, as far as the store knows.
func isWork(s ops.FlowStep) bool {
	runsCode := slices.Contains([]string{"step", "tx", "call", "child"}, s.Kind)
	return runsCode && s.Attempts == 0 && slices.Contains([]string{"done", "undone", "running"}, s.State)
}

// maxWait returns the room that a wait gets at most. The long waits together get no more room than the work.
func (a timeAxis) maxWait(waits []time.Duration) time.Duration {
	work := a.duration()
	longWaits := 0
	for _, wait := range waits {
		work -= wait
		if wait > longWait {
			longWaits++
		}
	}
	switch {
	case longWaits == 0, len(waits) == 1, a.duration()-work <= maxWaitRatio*work:
		return a.duration()
	case work == 0:
		return longWait
	}
	return work / time.Duration(longWaits)
}

// duration returns the real time from the beginning of the axis to its end.
func (a timeAxis) duration() time.Duration { return a.times[len(a.times)-1].Sub(a.times[0]) }

func (a timeAxis) indexOf(t time.Time) int {
	n, _ := slices.BinarySearchFunc(a.times, t, time.Time.Compare)
	return n
}

// percentAt returns the place of a time at which a bar begins or ends.
func (a timeAxis) percentAt(t time.Time) float64 { return a.percentOf(a.offsets[a.indexOf(t)]) }

func (a timeAxis) percentOf(offset time.Duration) float64 {
	return 100 * float64(offset) / float64(max(a.offsets[len(a.offsets)-1], 1))
}
