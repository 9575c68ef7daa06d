package jobqueue

import "time"

// A Pace spaces the steps of a sweep. They come a second apart, and take at most a fiftieth of the time.
type Pace struct {
	Ended     time.Time // of the last step, by the process's clock
	storeTime time.Time // the same by the store's, which a test can advance
	Pause     time.Duration
}

// PaceAfter returns the pace after a step that began at a time of the process.
func PaceAfter(began, storeTime time.Time) Pace {
	return Pace{Ended: time.Now(), storeTime: storeTime, Pause: max(time.Second, 50*time.Since(began))}
}

// HasWaited reports whether the last step ended at least pause ago, by either clock. A store's clock that was set back counts too.
func (p Pace) HasWaited(pause time.Duration, storeTime time.Time) bool {
	return time.Since(p.Ended) >= pause || storeTime.Sub(p.storeTime).Abs() >= pause
}
