package eventlog

import (
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errkind"
)

// UnknownObserverError says that the observer does not exist: it was never claimed, or it
// was dropped. It matches [countersign.ErrRefused].
type UnknownObserverError struct{ Observer ObserverKey }

func (e *UnknownObserverError) Error() string {
	return fmt.Sprintf("eventlog: unknown observer %q", e.Observer.Name)
}

// Is reports whether target is the error's kind.
func (e *UnknownObserverError) Is(target error) bool { return target == countersign.ErrRefused }

// ObserverHeldError says that another runner holds the observer. Stop that runner, or wait until its lease ends. The error matches
// [countersign.ErrRetryable].
type ObserverHeldError struct {
	Observer ObserverKey
	Holder   string
	Until    time.Time // when the lease expires, unless it is renewed
}

func (e *ObserverHeldError) Error() string {
	return fmt.Sprintf("eventlog: observer %q is held by %q until %v", e.Observer.Name, e.Holder, e.Until)
}

// Is reports whether target is the error's kind.
func (e *ObserverHeldError) Is(target error) bool { return target == countersign.ErrRetryable }

// StaleObserverError says that the lease was lost: another runner has claimed the
// observer, or it was replayed. Nothing was written. It matches
// [countersign.ErrRefused].
type StaleObserverError struct {
	Observer ObserverKey
	Fence    uint64 // the request's
	Current  uint64
}

func (e *StaleObserverError) Error() string {
	return fmt.Sprintf("eventlog: observer %q is claimed under fence %d, not %d", e.Observer.Name, e.Current, e.Fence)
}

// Is reports whether target is the error's kind.
func (e *StaleObserverError) Is(target error) bool { return target == countersign.ErrRefused }

// LeaseExpiredError says that a runner could not renew its lease in time, for example because
// it did not reach the store or was paused. It has stopped its handlers, so that another
// runner can take over. It matches [countersign.ErrRetryable].
type LeaseExpiredError struct {
	Observer ObserverKey
	Err      error // of the last attempt to renew the lease, or nil
}

func (e *LeaseExpiredError) Error() string {
	if e.Err == nil {
		return fmt.Sprintf("eventlog: the lease of observer %q was not renewed in time", e.Observer.Name)
	}
	return fmt.Sprintf("eventlog: the lease of observer %q was not renewed in time: %v", e.Observer.Name, e.Err)
}

// Is reports whether target is the error's kind.
func (e *LeaseExpiredError) Is(target error) bool { return target == countersign.ErrRetryable }

// Unwrap returns the error of the last attempt to renew the lease.
func (e *LeaseExpiredError) Unwrap() error { return errkind.Without(e.Err) }

// ObserverRunningError says that Run or CatchUp of the same [Observer] has not returned yet.
// It matches [countersign.ErrRetryable].
type ObserverRunningError struct{ Observer ObserverKey }

func (e *ObserverRunningError) Error() string {
	return fmt.Sprintf("eventlog: observer %q is running already", e.Observer.Name)
}

// Is reports whether target is the error's kind.
func (e *ObserverRunningError) Is(target error) bool { return target == countersign.ErrRetryable }

// QuarantinedError says that an observer can't catch up, because one of its partitions is quarantined.
// Fix the cause, call [Observers.RetryPartition], and wait again. The error matches [countersign.ErrRefused].
type QuarantinedError struct {
	Observer  ObserverKey
	Source    string // the partition; for a projection, the owner
	LastError string // why its last delivery failed
}

func (e *QuarantinedError) Error() string {
	return fmt.Sprintf("eventlog: %q can't catch up, because its partition %q is quarantined: %s; fix the cause and run countersign retry",
		e.Observer.Name, e.Source, e.LastError)
}

// Is reports whether target is the error's kind.
func (e *QuarantinedError) Is(target error) bool { return target == countersign.ErrRefused }

// NotFailedError says that an operator can't retry the partition, because it is not set
// aside, or can't skip the event, because the partition does not fail at it. It matches
// [countersign.ErrRefused].
type NotFailedError struct {
	Observer ObserverKey
	Source   string
}

func (e *NotFailedError) Error() string {
	return fmt.Sprintf("eventlog: the partition %q of observer %q has not failed there", e.Source, e.Observer.Name)
}

// Is reports whether target is the error's kind.
func (e *NotFailedError) Is(target error) bool { return target == countersign.ErrRefused }
