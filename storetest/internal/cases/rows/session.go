package rows

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
	"github.com/countersign/countersign/trigger"
)

// A rowSession delivers messages whose handlers write rows of the user's, and verifies what they leave behind.
type rowSession struct {
	suite.T
	db       *session.Database
	hooks    suite.Harness
	actor    *session.Handle // runs the handlers
	observer *session.Handle // reads what is stored, as another process
	hasJobs  bool            // without a work queue, handlers record no job
	lastID   atomic.Int64
}

// newRowSession fails the case if the hooks of the harness don't work.
func newRowSession(db *session.Database) *rowSession {
	db.T.Helper()
	checkFields(db.T, db.Harness)
	s := &rowSession{T: db.T, db: db, hooks: db.Harness}
	s.openHandles()
	s.checkRowHooks()
	s.hasJobs = store.CapabilitiesOf(s.actor.Backend).Queues
	if s.hasJobs {
		register := trigger.RegisterTriggers{EventStore: countersign.DefaultScope().EventStore, Triggers: []trigger.Trigger{sample.AnyPayload(followUp.Trigger())}}
		if _, err := s.observer.RegisterTriggers(s.Context(), register); err != nil {
			s.Fatalf("register the trigger of follow-up jobs: %v", err)
		}
	}
	return s
}

func (s *rowSession) openHandles() {
	s.Helper()
	s.actor = s.db.Handle()
	s.observer = s.db.Handle()
}

func (s *rowSession) newMessage(way rowWay) *rowMessage {
	return &rowMessage{way: way, id: fmt.Sprint("message-", s.lastID.Add(1))}
}

// play delivers a new message with a script, verifies it, and repeats it. It returns the first delivery.
func (s *rowSession) play(ctx context.Context, way rowWay, script rowScript) *rowDelivery {
	s.Helper()
	m := s.newMessage(way)
	d := s.deliver(ctx, s.actor, m, script)
	s.requireDisturbance(d)
	s.verifyAndRepeat(s.actor, m, script.cause)
	return d
}

// requireDisturbance fails if a delivery has not come as far as its script's event, and so has tested nothing.
func (s *rowSession) requireDisturbance(d *rowDelivery) {
	s.Helper()
	if d.disturbed == nil {
		s.failDelivery(d, "the handler has not come that far, although nothing had gone wrong yet", causeOfUnusableHandle)
	}
}

const (
	causeOfUnusableHandle = "an earlier transaction has given its connection back to the pool in a failed state, or still holds its locks."
	CauseOfLateCommit     = "a connection went back to the pool with its transaction open, and the next transaction has committed that; or LockMessage misses the answer."
)

// verifyAndRepeat verifies a message, delivers it again, and verifies it again. Pools usually hand out the connection that came back
// last, so on the same handle the repetition meets whatever the first delivery has left in it.
func (s *rowSession) verifyAndRepeat(hd *session.Handle, m *rowMessage, cause string) {
	s.Helper()
	s.verify(m, cause)
	s.deliverUntilSettled(hd, m)
	s.verify(m, CauseOfLateCommit)
}

// deliverUntilSettled delivers a message to a careful handler until it can be acknowledged.
func (s *rowSession) deliverUntilSettled(hd *session.Handle, m *rowMessage) {
	s.Helper()
	d, _ := session.RetryUntilDone(s.Context(), func() (*rowDelivery, error) {
		d := s.deliver(s.Context(), hd, m, rowScript{event: "nothing goes wrong"})
		return d, d.obstacle()
	})
	switch {
	case d.isAckSafe:
	case d.obstacle() == nil:
		s.failDelivery(d, "the transaction is committed, but AckSafe of its result is false", "the backend does not call the function that engine.Join returns.")
	default:
		s.failDelivery(d, "the message can't be settled", causeOfUnusableHandle)
	}
}

// isWorthRepeating reports whether an error tells the caller to try again.
func isWorthRepeating(err error) bool {
	return errors.Is(err, countersign.ErrRetryable) || errors.Is(err, countersign.ErrUnknownOutcome)
}
