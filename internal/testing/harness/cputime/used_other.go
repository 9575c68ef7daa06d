//go:build !unix

package cputime

import "time"

var started = time.Now()

// used falls back to the elapsed time, which includes pauses.
func used() time.Duration { return time.Since(started) }
