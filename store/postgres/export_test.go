package postgres

import (
	"context"
	"time"
	"weak"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/postgres/internal/connections"
)

// Waiting returns how many requests wait for the next group.
func (s *Store) Waiting() int { return engine.Waiting(s.Store) }

// AnswerIn makes servers answer in a shorter time, until restore is called.
func AnswerIn(d time.Duration) (restore func()) {
	before := answerTimeout
	answerTimeout = d
	return func() { answerTimeout = before }
}

// Hearing reports whether the store hears of other processes' appends.
func (s *Store) Hearing() bool { return s.subscription.IsListening.Load() }

// Statements returns the statements that the store has made.
func (s *Store) Statements() []string { return s.texts.All() }

// Driver returns the driver on which the requests of a transaction run.
func (t *Tx) Driver() driver.Driver { return joined{t} }

// ControlsTransaction reports whether a body is refused this text.
var ControlsTransaction = controlsTransaction

// HasFunctionContext reports whether an error with this context comes from a trigger.
var HasFunctionContext = hasFunctionContext

// IsClosed reports whether Close was called.
func (s *Store) IsClosed() bool { return s.calls.Closed() }

// ForgetGuardNeed makes the next body begin without the guard.
func (s *Store) ForgetGuardNeed() { s.guardsLeft.Store(0) }

// AgeState makes the transaction's answer about standbys too old for its commit.
func (t *Tx) AgeState() { t.snapshot.askedAt = t.snapshot.askedAt.Add(-freshState) }

// ForgetStandby makes the store behave as if the standby had just been configured.
func (s *Store) ForgetStandby() { s.expectsStandby.Store(false) }

// SeesAnotherPrimary is the check of a long transaction, whose server has started at a time in microseconds.
func (s *Store) SeesAnotherPrimary(ctx context.Context, started int64) bool {
	return s.isReplaced(ctx, serverID(started))
}

// SharedState returns a function that reports whether what the store shares with others of its pool is
// still in memory or registered.
func (s *Store) SharedState() (isKept func() bool) {
	key := weak.Make(s.pool)
	return func() bool {
		sharedPools.mu.Lock()
		defer sharedPools.mu.Unlock()
		_, found := sharedPools.byPool[key]
		return found
	}
}

// LockWaiters returns how many transactions of the store have met a lock, and are not over.
func (s *Store) LockWaiters() int { return len(s.waiters) }

// OldSnapshotAfter returns the snapshot that the store would report after some more time, if nothing else changed.
func (s *Store) OldSnapshotAfter(ctx context.Context, wait time.Duration) (*inspect.OldSnapshot, error) {
	holders, err := s.listSnapshotHolders(ctx)
	for i := range holders {
		holders[i].now = holders[i].now.Add(wait)
	}
	return firstHarmful(holders), err
}

// IsHarmful reports whether a store with many dead rows would report a snapshot now.
func IsHarmful(s inspect.OldSnapshot) bool {
	return snapshotHolder{OldSnapshot: s, now: time.Now(), deadRows: minDeadRows}.isHarmful()
}

// Channel returns where the notices of a schema are sent.
var Channel = channel

// WaitingForSlots returns how many transactions of the store's pool wait for a slot.
func (s *Store) WaitingForSlots() int { return s.shared.limiter.Waiting() }

// WaitingForSlots returns how many transactions of the handle and of the store's pool wait for a slot.
func (d SQLStore) WaitingForSlots() int {
	return connections.LimiterOf(d.db, d.db.Stats().MaxOpenConnections).Waiting() + d.store.WaitingForSlots()
}
