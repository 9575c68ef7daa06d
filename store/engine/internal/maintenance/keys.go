package maintenance

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/store/engine/internal/limits"
)

// The size of a step of a [KeySweep], in rows.
const (
	minKeys = 256
	maxKeys = 4_096
)

// A KeySweep deletes the unused keys of named limits. A step looks at twice as many rows as there were claimed jobs with such limits
// since the last one, so it keeps up with any load. No index has the times of the keys, because each claim would have to change it.
// The zero value is ready for use.
type KeySweep struct {
	taken  atomic.Int64
	rounds sweeps[keyRound] // by event store
}

type keyRound struct {
	pacer Pacer
	after limits.Key
}

// CountClaimed adds to the number of claimed jobs with named limits, which sets the size of the sweep's next step.
func (s *KeySweep) CountClaimed(jobs int) { s.taken.Add(int64(jobs)) }

func (j Jobs) sweepKeys(ctx context.Context, now time.Time) error {
	eventStore := j.Scope.EventStore
	if j.Handle.Joined || j.Limits.Of(eventStore).IsEmpty() {
		return nil
	}
	round := j.Keys.rounds.of(eventStore)
	at := Moment{Now: now, IsBehind: 2*j.Keys.taken.Load() >= maxKeys}
	_, err := round.pacer.Run(unusedKeys, at, func() (isRoundOver bool, err error) {
		size := min(max(2*int(j.Keys.taken.Swap(0)), minKeys), maxKeys)
		round.after, _, err = limits.DeleteUnused(ctx, j.Handle.DB, eventStore, round.after, size)
		return round.after == limits.Key{}, err
	})
	return err
}
