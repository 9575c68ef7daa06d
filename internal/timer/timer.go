// Package timer has timers that are safe in a [testing/synctest] bubble under the race detector. All code that can run in a
// user's bubble takes its timers from here.
//
// In a bubble, the runtime of Go 1.26 fires a timer that is already due on the goroutine that touches it. All of these goroutines
// use one context of the race detector, so two of them at once crash the process (compare go.dev/issue/78156). That happens
//
//   - when a timer is started or reset with a duration that is not positive, and
//   - when a goroutine receives from a channel timer or a ticker that has become due while nobody was waiting for it.
//
// So every timer in this package is made by [time.AfterFunc] with a positive duration, and only the bubble's own
// scheduler fires such a timer.
package timer

import "time"

// A Timer calls a function after a delay, like the timer of [time.AfterFunc], but is safe in a [testing/synctest]
// bubble under the race detector. It is safe for concurrent use.
type Timer struct {
	timer *time.Timer
	f     func()
}

// AfterFunc calls f in a goroutine of its own after d, or at once if d is not positive.
func AfterFunc(d time.Duration, f func()) *Timer {
	if d > 0 {
		return &Timer{time.AfterFunc(d, f), f}
	}
	t := &Timer{time.AfterFunc(time.Hour, f), f}
	t.Reset(d)
	return t
}

// Reset restarts the timer so that it calls its function after d, like [time.Timer.Reset]. If d is not positive, the
// function is called at once, in a new goroutine.
func (t *Timer) Reset(d time.Duration) {
	if d > 0 {
		t.timer.Reset(d)
		return
	}
	t.timer.Stop()
	go t.f()
}

// Stop keeps the timer from firing, like [time.Timer.Stop]. It returns false if the timer has already fired or was
// stopped.
func (t *Timer) Stop() bool { return t.timer.Stop() }

// Start returns a channel that receives one value after d. If d is not positive, the channel already has the value.
// Call stop to release the timer when you no longer wait.
func Start(d time.Duration) (due <-chan struct{}, stop func() bool) {
	fired := make(chan struct{}, 1)
	if d <= 0 {
		fired <- struct{}{}
		return fired, func() bool { return false }
	}
	return fired, time.AfterFunc(d, func() { fired <- struct{}{} }).Stop
}

// After returns a channel that gets one value after d. Use it only for short waits: unlike the timer of [Start], its
// timer can't be stopped, and stays in memory until it fires.
func After(d time.Duration) <-chan struct{} {
	due, _ := Start(d)
	return due
}
