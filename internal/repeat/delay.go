package repeat

import "time"

// Delay returns how long to wait after so many failures in a row: it doubles with each one.
func Delay(failures int, first, longest time.Duration) time.Duration {
	if failures < 1 {
		return 0
	}
	delay := first
	for ; failures > 1 && delay < longest; failures-- {
		delay *= 2
	}
	return min(delay, longest)
}
