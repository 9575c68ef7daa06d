package inspect

import (
	"context"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/relay"
)

// A DelayOutcome says what has become of a request to end the delay of an effect. Only [DelayEnded] has changed anything.
type DelayOutcome int

const (
	DelayEnded      DelayOutcome = iota + 1
	EffectIsDue                  // it only waits for a relay
	EffectIsLeased               // a relay is publishing the effects of its owner
	EffectIsBehind               // it waits for an earlier effect of its owner
	EffectIsTimer                // its own time has not come
	EffectIsParked               // it needs another decision
	EffectHasEnded               // it has a receipt
	EffectIsUnknown              // there is no such effect
)

// A DelayResult is the result of [Port.EndEffectDelay].
type DelayResult struct {
	Outcome DelayOutcome
	First   string // with EffectIsBehind: the id of the owner's first queued effect
}

// Behind is how many queued effects of an owner come after one of them.
type Behind struct {
	Count   int
	AtLeast bool // there can be more than were counted
}

// ReachOutbox is [port.ReachForWrite] for the store that has an effect of db.
func ReachOutbox(ctx context.Context, db relay.Operations, owner, id string) (Port, error) {
	reached, err := port.ReachForWrite(ctx, db, port.ListEffects, func(ctx context.Context) error {
		_, err := db.ListEffects(ctx, relay.ListEffects{Owner: owner, ID: id})
		return err
	})
	if err != nil {
		return nil, err
	}
	return asPort(db, reached)
}
