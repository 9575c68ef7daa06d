package receiver

import "time"

// A broker's retention ends a message as a limit of deliveries does. A failing message is retired a margin before that, which
// allows for clocks that differ, and lets the later messages of its key have their turn.
const (
	longestExpiryMargin = 15 * time.Minute
	// redeliveryMargin is the least time that must be left when a message is due again. With less, it stays in the process.
	redeliveryMargin = time.Minute
)

// setExpiry notes when a message is retired if it still fails.
func (h *Held) setExpiry(m Message) {
	if m.ExpiresAt.IsZero() {
		return
	}
	born := m.PublishedAt
	if born.IsZero() {
		born = h.received
	}
	h.margin = min(max(m.ExpiresAt.Sub(born), 0)/4, longestExpiryMargin)
	h.retiresAt = m.ExpiresAt.Add(-h.margin)
}

// isExpiring reports whether the broker will delete the message too soon for another try.
func (h *Held) isExpiring() bool {
	return !h.retiresAt.IsZero() && !time.Now().Before(h.retiresAt)
}

// MayNotComeAgain reports whether giving the message back with this delay could lose it.
func (h *Held) MayNotComeAgain(delay time.Duration) bool {
	if h.isLast || h.mustStay {
		return true
	}
	if h.retiresAt.IsZero() {
		return false
	}
	expiresAt := h.retiresAt.Add(h.margin)
	return delay >= time.Until(h.retiresAt) || delay >= time.Until(expiresAt)-redeliveryMargin
}
