package main

import (
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestOnlyTheSameSignalIsIgnoredForHalfASecond(t *testing.T) {
	t.Parallel()
	for first, other := range map[os.Signal]os.Signal{syscall.SIGTERM: os.Interrupt, os.Interrupt: syscall.SIGTERM} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			stoppedAfter := time.Hour
			fatalAfter := map[os.Signal]time.Duration{}
			beginStop(first, func() { stoppedAfter = time.Since(began) }, func(signals ...os.Signal) {
				for _, s := range signals {
					fatalAfter[s] = time.Since(began)
				}
			})
			assert.Zero(t, stoppedAfter)
			assert.Equal(t, map[os.Signal]time.Duration{first: 500 * time.Millisecond, other: 0}, fatalAfter)
		})
	}
}
