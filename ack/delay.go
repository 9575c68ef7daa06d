package ack

import (
	"time"

	"github.com/countersign/countersign/ack/internal/receiver"
	"github.com/countersign/countersign/internal/repeat"
)

// These functions decide when a message is delivered again after a database outage, or after a failure in [Once].

// capOutageDelay returns the delay for a delivery that has met an outage, in place of the usual delay. A job keeps the
// usual one: its queue is a database too, and may be the one that needs the rest.
func capOutageDelay(d Delivery, usual time.Duration) time.Duration {
	if isJob(d) {
		return usual
	}
	capped := min(usual, receiver.MaxOutageDelay)
	if h := heldOf(d); h != nil {
		h.HoldLonger(usual - capped)
	}
	return capped
}

// isOutageLogged reports whether a message's try that has met an outage gets a warning. The first tries do, and then
// one in about ten minutes. With the short delay, a thousand waiting messages would otherwise log a hundred lines a
// second. A silent source keeps the usual delay between its deliveries, so each of these gets one warning.
func isOutageLogged(d Delivery, tries int) bool {
	if h := heldOf(d); h != nil && h.IsSourceSilent() {
		return !h.IsExtraTry()
	}
	const firstTries = 10
	const triesPerWarning = int(LongestRetry / receiver.MaxOutageDelay)
	return tries <= firstTries || tries%triesPerWarning == 0 || isJob(d)
}

// maxBlockingDelay limits the delay on a source that neither counts deliveries nor has deadlines, such as Watermill's.
// Its subscriber may wait for each answer, so the delay can hold up all other messages.
const maxBlockingDelay = 10 * time.Second

// failureDelay returns the delay after the handler of [Once] has failed so often in all processes.
func (h *heldDelivery) failureDelay(attempts int) time.Duration {
	byAttempts := retryDelay(attempts)
	byDeliveries := retryDelay(h.message.ReceiveCount) // that count includes the tries of a delivery that is held
	delivered := h.original.Message()
	switch {
	case delivered.LastDelivery:
		return byAttempts
	case delivered.ReceiveCount == 0 && delivered.Deadline.IsZero():
		return max(min(byAttempts, maxBlockingDelay), byDeliveries)
	case h.Limit() != 0, h.IsSourceSilent(): // the deliveries may end before the attempts do
		return max(byAttempts, byDeliveries)
	default: // an outage may have caused any number of deliveries
		return byAttempts
	}
}

// retryDelay returns the delay of [Once] after so many tries.
func retryDelay(tries int) time.Duration {
	return repeat.Delay(max(tries, 1), FirstRetry, LongestRetry)
}
