package relay

import "context"

// A Waker ends the delay of an effect whose last attempt has failed, which operators know as "send now". Every backend
// and each of its transactions implements it.
type Waker interface {
	// WakeEffect lets relays claim the effect now, and records the operator's act. It changes nothing if the effect is
	// due already. If the effect waits for anything else than its next attempt, or is unknown, the error says why, and
	// matches [github.com/countersign/countersign.ErrRefused].
	WakeEffect(ctx context.Context, req WakeEffect) error
}

// WakeEffect is the request of [Waker.WakeEffect].
type WakeEffect struct {
	Owner    string
	EffectID string
	Operator string // who decides it; required
	Reason   string
}
