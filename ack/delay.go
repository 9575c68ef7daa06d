package ack

import (
	"time"

	"github.com/countersign/countersign/ack/internal/receiver"
	"github.com/countersign/countersign/internal/repeat"
)

// These functions decide when a message is delivered again after a database outage, or after a failure in [Once].

// capOutageDelay returns the delay for a delivery that has met an outage, in place of the usual delay. A job keeps the
// usual one: its queue is a database too, and may be the one that needs the rest.
func (d *delivery) capOutageDelay(usual time.Duration) time.Duration {
	if d.isJob() {
		return usual
	}
	capped := min(usual, receiver.MaxOutageDelay)
	if d.hold != nil {
		d.hold.HoldLonger(usual - capped)
	}
	return capped
}

// isOutageLogged reports whether a message's try that has met an outage gets a warning. The first tries do, and then
// one in about ten minutes. With the short delay, a thousand waiting messages would otherwise log a hundred lines a
// second. A silent source keeps the usual delay between its deliveries, so each of these gets one warning.
func (d *delivery) isOutageLogged() bool {
	if h := d.hold; h != nil && h.IsSourceSilent() {
		return !h.IsExtraTry()
	}
	const firstTries = 10
	const triesPerWarning = int(LongestRetry / receiver.MaxOutageDelay)
	tries := d.message.ReceiveCount
	return tries <= firstTries || tries%triesPerWarning == 0 || d.isJob()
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
