package maintenance

import (
	"time"

	"github.com/countersign/countersign/internal/clockjump"
)

// A ClockRepair paces the correction of times that were written while the store's clock was ahead. It costs nothing until its watch
// sees the time go back, or is told of such a time. Then it waits until each live lease must have been renewed, and makes one round.
// Its zero value is ready.
type ClockRepair struct {
	clockjump.Watch

	pacer Pacer
	round time.Time // when the jump was noticed whose round is under way
}

// Run calls step if a repair is due. since is when the jump was noticed. If isFirst, the step must begin its round anew.
func (r *ClockRepair) Run(longestLease time.Duration, step func(since time.Time, isFirst bool) (isRoundOver bool, err error)) error {
	since, isDue := r.Due(longestLease)
	if !isDue {
		return nil
	}
	_, err := r.pacer.Run(clockRepair, Moment{IsUrgent: true}, func() (bool, error) {
		isFirst := !r.round.Equal(since)
		r.round = since
		isRoundOver, err := step(since, isFirst)
		if err == nil && isRoundOver {
			r.Done(since)
			r.round = time.Time{}
		}
		return isRoundOver, err
	})
	return err
}
