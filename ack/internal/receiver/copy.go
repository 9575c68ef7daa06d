package receiver

import (
	"time"

	"github.com/countersign/countersign/internal/port"
)

// A broker can delete a message while it waits for its turn, or after a stop has given it back. Such a message has never failed, so it
// gets its provisional letter while it waits.

const (
	copyAfter  = time.Minute // of waiting for a turn; a crash could come at any time
	maxCopying = 8           // a whole line can need copies at once, and must leave the database to the handlers
)

// keepCopy stores the provisional letter of a delivery, unless that is done.
func (l *loop) keepCopy(h *Held) {
	if !h.needsCopy {
		return
	}
	select {
	case l.copying <- struct{}{}:
	case <-l.storing.Done():
		return
	}
	defer func() { <-l.copying }()
	err := h.handler.StoreCopy(l.storing)
	h.needsCopy = err != nil
	if err != nil && !port.IsHidden(err) {
		l.options.Logger.WarnContext(l.storing, "ack: the body of a waiting message was not stored", "subject", h.handler.Subject(), "error", err)
	}
}
