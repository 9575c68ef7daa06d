package timer_test

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/internal/timer"
	"github.com/stretchr/testify/assert"
)

// With the timers of package time in their place, this mostly crashes under the race detector.
func TestDueTimersOfManyGoroutines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		var group sync.WaitGroup
		for range 16 {
			group.Go(func() {
				for range 1000 {
					<-timer.After(0)
					called := make(chan struct{})
					again := timer.AfterFunc(0, func() { called <- struct{}{} })
					<-called
					again.Reset(-time.Second)
					<-called
				}
			})
		}
		group.Wait()
		assert.Zero(t, time.Since(began))
	})
}

func TestTimersWaitUnlessTheyAreStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		assert.True(t, timer.AfterFunc(time.Second, func() { t.Error("a stopped timer has fired") }).Stop())
		<-timer.After(time.Minute)
		assert.Equal(t, time.Minute, time.Since(began))

		called := make(chan struct{})
		timer.AfterFunc(time.Second, func() { close(called) }).Reset(2 * time.Hour)
		<-called
		assert.Equal(t, 2*time.Hour+time.Minute, time.Since(began))
	})
}
