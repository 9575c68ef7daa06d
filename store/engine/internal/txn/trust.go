package txn

import (
	"time"

	"github.com/countersign/countersign/internal/timer"
)

// A busy process of release 1d212f7b trusts its last check of a job's trigger and queue for trustPeriod, and records jobs without
// another. It relies on whoever changes those rows to wait that long after the commit. Our own transactions always check.
//
// This file can go when processes of that release no longer have to run beside ours.
const trustPeriod = 50 * time.Millisecond

// Outdate is called after a request has changed a trigger or dropped a queue, or might have. On a server it waits until no older
// process trusts its check of them. In a joined transaction, [Handle.AwaitDistrust] does that after the commit.
func (h *Handle) Outdate() {
	if h.Joined {
		h.hasOutdated.Store(true)
	} else if h.Remote {
		<-timer.After(trustPeriod)
	}
}

// AwaitDistrust is called after a joined transaction has committed. store is the handle that it has joined.
func (h *Handle) AwaitDistrust(store *Handle) {
	if h.hasOutdated.Load() {
		store.Outdate()
	}
}
