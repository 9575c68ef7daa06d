package maintenance

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

// runs reports whether a pacer calls a step with this result.
func runs(p *Pacer, task Task, at Moment, isRoundOver bool, err error) (hasRun bool) {
	_, _ = p.Run(task, at, func() (bool, error) {
		hasRun = true
		return isRoundOver, err
	})
	return hasRun
}

func TestStepsKeepTheirPauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Pacer
		task := Task{delay: time.Minute, interval: time.Hour}
		at := Moment{Now: time.Now(), IsIdle: true}
		behind := Moment{Now: at.Now, IsBehind: true}
		assert.False(t, runs(&p, task, at, false, nil), "within the delay")
		time.Sleep(time.Minute)
		assert.True(t, runs(&p, task, at, true, errors.New("no connection")))
		time.Sleep(time.Second)
		assert.True(t, runs(&p, task, at, false, nil), "a failure ends no round")
		assert.False(t, runs(&p, task, at, false, nil), "right after a step")
		assert.True(t, runs(&p, task, behind, true, nil))
		time.Sleep(time.Minute)
		assert.False(t, runs(&p, task, behind, true, nil), "between rounds")
		at.Now = at.Now.Add(time.Hour)
		assert.True(t, runs(&p, task, at, true, nil), "by the store's clock")
	})
}

func TestIdleCallerHurriesOnlyTheFirstRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Pacer
		idle := Moment{IsIdle: true}
		assert.True(t, runs(&p, giveUps, Moment{}, false, nil), "before the first claim")
		assert.False(t, runs(&p, giveUps, Moment{}, false, nil), "while the worker is busy")
		assert.True(t, runs(&p, giveUps, idle, true, nil))
		time.Sleep(giveUps.interval)
		assert.True(t, runs(&p, giveUps, idle, false, nil))
		assert.False(t, runs(&p, giveUps, idle, false, nil), "in the second round")
	})
}

func TestStepsDoNotOverlap(t *testing.T) {
	var p Pacer
	urgent := Moment{IsUrgent: true}
	hasOverlapped := true
	_, err := p.Run(clockRepair, urgent, func() (bool, error) {
		hasOverlapped = runs(&p, clockRepair, urgent, true, nil)
		return true, nil
	})
	assert.NoError(t, err)
	assert.False(t, hasOverlapped)
}
