// Package cputime lets a test bound the work of a function, however slow or busy the machine is.
package cputime

import (
	"encoding/json"
	"strings"
	"sync"
	"time"
)

// Units returns the processor time of f as a multiple of the time in which encoding/json decodes
// a fixed document of one megabyte. It counts the whole process, so the test must not be parallel.
func Units(f func()) float64 {
	return float64(measure(f)) / float64(unit())
}

var unit = sync.OnceValue(func() time.Duration {
	const rounds = 4 // some systems count processor time in steps of several milliseconds
	document := []byte("[" + strings.Repeat(`{"a":"b"},`, 100_000) + "0]")
	total := measure(func() {
		for range rounds {
			if err := json.Unmarshal(document, new(any)); err != nil {
				panic(err)
			}
		}
	})
	return total / rounds
})

func measure(f func()) time.Duration {
	before := used()
	f()
	return used() - before
}
