package client

import (
	"errors"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote/internal/wire"
)

// tokenPatience is how long a running worker tries again while its token is refused, and no call succeeds.
const tokenPatience = time.Minute

// noteAccepted says that a call has succeeded.
func (c *Conn) noteAccepted() {
	c.hasAnswered.Store(true)
	c.refusedSince.Store(nil)
}

// isPassingRefusal reports whether a running worker should repeat a call whose token was refused. A run begins only with a token
// that works. While that is replaced, one server can lag behind the others, or a RoundTripper behind the servers. If the refusal
// were final, it would end the run, stop a handler, or drop the outcome of a job, which would then run again.
func (c *Conn) isPassingRefusal(e *exchange, req any, err error) bool {
	_, isUnauthenticated := errors.AsType[*wire.UnauthenticatedError](err)
	isOfWorker := e.isForAttendance || e.isForRecovery || isAboutLeases(req)
	if !isUnauthenticated || !isOfWorker || !c.hasRun() {
		return false
	}
	now := time.Now()
	c.refusedSince.CompareAndSwap(nil, &now)
	since := c.refusedSince.Load()
	return since == nil || now.Sub(*since) < tokenPatience
}

func isAboutLeases(req any) bool {
	switch req.(type) {
	case occurrence.ClaimOccurrences, occurrence.RenewLease, occurrence.CompleteOccurrence, occurrence.FailOccurrence, occurrence.ReleaseOccurrence:
		return true
	}
	return false
}

// hasRun reports whether a worker is running over the connection.
func (c *Conn) hasRun() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.attendants) > 0
}
