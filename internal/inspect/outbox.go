package inspect

import "github.com/countersign/countersign"

// A DelayOutcome says what has become of a request to end the delay of an effect. Only [DelayEnded] has changed
// anything.
type DelayOutcome int

const (
	DelayEnded      DelayOutcome = iota + 1
	EffectIsDue                  // it only waits for a relay
	EffectIsLeased               // a relay is publishing the effects of its owner
	EffectIsBehind               // it waits for an earlier effect of its owner
	EffectIsTimer                // its own time has not come
	EffectIsParked               // it needs another decision
	EffectIsHeld                 // it waits for a parked message with its key
	EffectHasEnded               // it has a receipt
	EffectIsUnknown              // there is no such effect
)

// A DelayResult is what the engine has decided about a relay.WakeEffect.
type DelayResult struct {
	Outcome DelayOutcome
	First   string // with EffectIsBehind: the id of the owner's first queued effect
}

// A NotDelayedError refuses a relay.WakeEffect. It matches [countersign.ErrRefused].
type NotDelayedError struct{ DelayResult }

func (e *NotDelayedError) Error() string {
	why := map[DelayOutcome]string{
		EffectIsLeased:  "a relay is publishing the effects of its owner",
		EffectIsBehind:  "it waits for an earlier effect of its owner",
		EffectIsHeld:    "it waits for a parked message with its key",
		EffectIsTimer:   "its own time has not come",
		EffectIsParked:  "it is parked",
		EffectHasEnded:  "it has a receipt",
		EffectIsUnknown: "it is unknown",
	}
	return "relay: the effect can't be sent now, because " + why[e.Outcome]
}

// Is reports whether target is the error's kind.
func (e *NotDelayedError) Is(target error) bool { return target == countersign.ErrRefused }

// Behind is how many queued effects of an owner come after one of them.
type Behind struct {
	Count   int
	AtLeast bool // there can be more than were counted
}
