package eventlog

import (
	"context"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/internal/valid"
)

// Limits and defaults of observers.
const (
	DefaultLease     = time.Minute      // if a request's Lease is 0
	MaxLease         = 10 * time.Minute // longer leases are shortened to this
	FirstRetry       = time.Second      // the delay after a partition's first failure
	LongestRetry     = 10 * time.Minute // the delay doubles with each failure, up to this
	MaxRetries       = 10               // of a partition; if the last one fails, it is quarantined
	MaxErrorBytes    = 4 << 10          // of an error's text; a longer one loses its middle
	MaxPartitionSave = 10_000           // partitions of one SaveObserver

	DefaultConcurrency     = 16               // of ObserverOptions, unless the handler gets a transaction
	DefaultDeliveryTimeout = 30 * time.Second // of ObserverOptions
)

// An ObserverKey identifies an observer: its name and its sequence.
type ObserverKey struct {
	Sequence Sequence
	Name     string
}

// Check returns the first error in the key: a [*countersign.MalformedError] or a
// [*countersign.LimitError].
func (k ObserverKey) Check() error {
	if err := k.Sequence.Check(); err != nil {
		return err
	}
	return countersign.CheckIdentity("observer", k.Name)
}

// Named returns the key with the sequence's default name filled in.
func (k ObserverKey) Named() ObserverKey {
	k.Sequence = k.Sequence.Named()
	return k
}

// An ObserverState is the stored state of an observer.
type ObserverState struct {
	Key ObserverKey

	// Next is the cursor. Every event with a lower number was handled, or belongs to a
	// partition that is set aside.
	Next uint64
	// ReplayBefore is set during a replay: events with a lower number were handled
	// before, so their deliveries are marked as a Replay.
	ReplayBefore uint64
	// Incarnation is that of the sequence whose events the cursor counts: see [Tail]. It is
	// 0 until the observer has seen events.
	Incarnation uint64

	// Fence increases with each claim and each replay. The store refuses a save with
	// another fence. The first fence is the store's time in microseconds.
	Fence      uint64
	Holder     string // empty if nobody holds the observer
	LeaseUntil time.Time

	Now time.Time // the store's time of this read
}

// A Partition is the stored state of an event source that is set aside: because an event
// failed, because a delivery takes long, or because the source is replayed. Its events are
// delivered separately, from the number From up to the observer's cursor.
type Partition struct {
	Source       string
	From         uint64 // the source's first event that was not handled
	ReplayBefore uint64 // events with a lower number were handled before, as in ObserverState

	Attempts    int // failures since the last success or the last retry by an operator
	Quarantined bool
	RetryAt     time.Time // when the next retry is due; ignored if Quarantined is set
	LastError   string

	Operator   string // who last called RetryPartition, if anybody
	OperatorAt time.Time
	Reason     string // that the operator gave
}

// Observers stores the state of observers. Every backend implements it, and an
// [Observer] uses it. Call it yourself to inspect an observer, to retry a quarantined
// partition, or to replay events.
//
// If a method that writes returns an [*UnknownOutcomeError], you can repeat the
// request.
type Observers interface {
	// ClaimObserver takes the lease of an observer, under a new fence. It creates the
	// observer if it doesn't exist; the cursor then starts at StartAt. A holder can claim
	// its own observer again at any time, for example if it has lost the answer. If
	// another runner holds the observer, the error is an [*ObserverHeldError].
	ClaimObserver(ctx context.Context, req ClaimObserver) (ObserverState, error)

	// SaveObserver stores the holder's progress and renews its lease. A request without
	// progress only renews it. If the fence is not the current one, the error is a
	// [*StaleObserverError].
	//
	// The cursor and the partitions only move forward, so a save that arrives late or
	// twice changes nothing. Neither can pass the end of the sequence: then the error is an
	// [*AheadError].
	SaveObserver(ctx context.Context, req SaveObserver) (ObserverState, error)

	// RetryPartition makes a partition due now, for an operator. It ends a quarantine. It
	// can also skip the event that fails. If the partition is not set aside, or doesn't
	// fail at the event to skip, the error is a [*NotFailedError]. The observer of a
	// projection can't skip: that is a [*countersign.MalformedError].
	RetryPartition(ctx context.Context, req RetryPartition) (Partition, error)

	// ReplayObserver delivers events again: all events, or those of one source. The
	// current holder must claim the observer again; until its lease ends, nobody else
	// can. An idle runner notices that within a second. Events that it delivers until
	// then may be delivered again.
	//
	// To rebuild a table, empty it and call ReplayObserver in the same transaction: see the package's documentation.
	// Otherwise an event that is handled between the two steps counts twice.
	//
	// The observer of a projection can't be replayed: that is a [*countersign.MalformedError]. To rebuild a
	// projection, run it under a new name.
	ReplayObserver(ctx context.Context, req ReplayObserver) (ObserverState, error)

	// ReadObserver returns the state of an observer. If it doesn't exist, the error is
	// an [*UnknownObserverError].
	ReadObserver(ctx context.Context, key ObserverKey) (ObserverState, error)

	// ListObservers returns how far all observers are, the longest behind first.
	ListObservers(ctx context.Context) ([]ObserverStatus, error)

	// ReadPartitions returns the partitions that are set aside, ordered by source in
	// byte order, or the events that operators have skipped. If the observer doesn't
	// exist, there are none.
	ReadPartitions(ctx context.Context, req ReadPartitions) ([]Partition, error)
}

// An ObserverStatus is how far an observer is.
type ObserverStatus struct {
	Key ObserverKey

	// Lag is how many events are behind its cursor. In the feed of all owners, some numbers have no event, and up to 10,000 owners
	// that have moved since the feed was read last are added.
	Lag uint64

	// Partitions that are set aside: they wait for a retry, or for an operator. At most MaxPageLimit of an observer are counted.
	Retrying, Quarantined int

	Holder string // the runner that holds the lease, or whose lease has ended; empty if it was released
}

// ClaimObserver is the request of [Observers.ClaimObserver].
type ClaimObserver struct {
	Key     ObserverKey
	Holder  string        // identifies the runner; must be unique among all runners in all processes
	Lease   time.Duration // 0 means DefaultLease; longer ones are shortened to MaxLease
	StartAt uint64        // the first number to handle, if the observer is new

	// MustExist refuses to create the observer: if it doesn't exist, the error is an [*UnknownObserverError].
	MustExist bool
}

// Check returns the first error in the request: a [*countersign.MalformedError] or a
// [*countersign.LimitError].
func (r ClaimObserver) Check() error {
	if err := r.Key.Check(); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("observer's holder", r.Holder); err != nil {
		return err
	}
	if err := checkLease(r.Lease); err != nil {
		return err
	}
	return valid.Integer("start", r.StartAt)
}

func checkLease(d time.Duration) error {
	if d < 0 {
		return &countersign.MalformedError{Field: "lease", Reason: "is negative"}
	}
	return nil
}

// SaveObserver is the request of [Observers.SaveObserver].
type SaveObserver struct {
	Key   ObserverKey
	Fence uint64 // from ClaimObserver
	Next  uint64 // the new cursor; a lower one than the stored one has no effect
	// Incarnation is that of the sequence that Next counts in, or 0 to keep the stored one.
	Incarnation uint64
	// Partitions has the progress of partitions that are or were set aside: at most
	// MaxPartitionSave, and each source only once.
	Partitions []PartitionProgress
	Lease      time.Duration // the new lease, counted from now; as in ClaimObserver
	Release    bool          // end the lease
}

// PartitionProgress is the result of an attempt to handle the events of a partition.
type PartitionProgress struct {
	Source string
	From   uint64 // the source's first event that was not handled
	Error  string // why the event at From failed; truncated to MaxErrorBytes
	Failed bool
	// Outage says that the event is not to blame, so that the partition is not quarantined: see [Outage].
	Outage bool
	// Attempt is the [Delivery.Attempt] that failed, so that a repeated save counts the
	// failure only once. 0 counts a new one.
	Attempt int
	// Done says that all events of the source below From were handled. If From is the new
	// cursor or more, the partition is no longer set aside.
	Done bool
}

// Check returns the first error in the request: a [*countersign.MalformedError] or a
// [*countersign.LimitError].
func (r SaveObserver) Check() error {
	if err := r.Key.Check(); err != nil {
		return err
	}
	if err := checkLease(r.Lease); err != nil {
		return err
	}
	if err := valid.Integer("fence", r.Fence); err != nil {
		return err
	}
	if err := valid.Integer("next", r.Next); err != nil {
		return err
	}
	if n := len(r.Partitions); n > MaxPartitionSave {
		return &countersign.LimitError{Field: "partitions", Unit: "items", Limit: MaxPartitionSave, Actual: int64(n)}
	}
	if err := valid.Integer("incarnation", r.Incarnation); err != nil {
		return err
	}
	known := make(map[string]bool, len(r.Partitions))
	for _, p := range r.Partitions {
		if err := countersign.CheckIdentity("partition", p.Source); err != nil {
			return err
		}
		if known[p.Source] {
			return &countersign.MalformedError{Field: "partitions", Reason: "name a source twice"}
		}
		known[p.Source] = true
		if err := valid.Integer("partition's from", p.From); err != nil {
			return err
		}
		if p.Failed && p.Done {
			return &countersign.MalformedError{Field: "partition", Reason: "is both failed and done"}
		}
	}
	return nil
}

// RetryPartition is the request of [Observers.RetryPartition].
type RetryPartition struct {
	Key      ObserverKey
	Source   string
	Operator string // who requests it; required, and the caller must have authenticated them
	Reason   string // at most MaxErrorBytes; required to skip an event

	// Skip leaves out the event with the number Event, which is the partition's From. It is
	// not delivered again, except by a replay. ReadPartitions lists what was skipped.
	Skip  bool
	Event uint64
}

// Check returns the first error in the request: a [*countersign.MalformedError] or a
// [*countersign.LimitError].
func (r RetryPartition) Check() error {
	if err := r.Key.Check(); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("partition", r.Source); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("operator", r.Operator); err != nil {
		return err
	}
	if r.Skip && r.Reason == "" {
		return &countersign.MalformedError{Field: "reason", Reason: "is empty: it is required to skip an event"}
	}
	if err := valid.Text("reason", r.Reason, MaxErrorBytes); err != nil {
		return err
	}
	return valid.Integer("event to skip", r.Event)
}

// ReplayObserver is the request of [Observers.ReplayObserver].
type ReplayObserver struct {
	Key    ObserverKey
	Source string // replay only this partition; empty means all events
	From   uint64 // the first number to deliver again; not greater than the cursor

	Operator, Reason string // optional: who requests it, and why. With an Operator, the store records it
}

// Check returns the first error in the request: a [*countersign.MalformedError] or a
// [*countersign.LimitError].
func (r ReplayObserver) Check() error {
	if err := r.Key.Check(); err != nil {
		return err
	}
	if r.Source != "" {
		if err := countersign.CheckIdentity("partition", r.Source); err != nil {
			return err
		}
	}
	if err := valid.Text("operator", r.Operator, countersign.MaxIdentityBytes); err != nil {
		return err
	}
	if err := valid.Text("reason", r.Reason, MaxErrorBytes); err != nil {
		return err
	}
	return valid.Integer("from", r.From)
}

// ReadPartitions is the request of [Observers.ReadPartitions].
type ReadPartitions struct {
	Key    ObserverKey
	Source string // return only this partition
	After  string // return sources after this one
	Due    bool   // return only partitions whose retry is due
	Limit  int    // 0 is DefaultPageLimit, at most MaxPageLimit

	// Skipped returns the events that operators have skipped, ordered by source and number.
	// Each is the partition as it was then: From is the number of the event. For the next
	// page, set After and AfterEvent to the source and the number of the last one.
	Skipped    bool
	AfterEvent uint64
}

// Check returns the first error in the request: a [*countersign.MalformedError] or a
// [*countersign.LimitError].
func (r ReadPartitions) Check() error {
	if err := r.Key.Check(); err != nil {
		return err
	}
	for _, optional := range []struct{ field, id string }{{"partition", r.Source}, {"after", r.After}} {
		if optional.id == "" {
			continue
		}
		if err := countersign.CheckIdentity(optional.field, optional.id); err != nil {
			return err
		}
	}
	if err := valid.Integer("after event", r.AfterEvent); err != nil {
		return err
	}
	return checkPageLimit(r.Limit)
}

// An ObserverDropper removes observers that your program no longer runs. Otherwise they fall behind, and raise alerts for ever. Every
// backend implements it.
type ObserverDropper interface {
	// DropObserver deletes an observer's cursor, its partitions, and the list of the events that it has skipped. It leaves the events
	// and your own rows.
	//
	// While a runner holds the lease, nothing is deleted, and the error is an [*ObserverHeldError]. A runner without the lease, such
	// as one that waits to take over, ends: see [Observer.Run]. A later call of Run or CatchUp creates the observer anew and
	// delivers all events again, so remove it from your program first.
	//
	// If the observer does not exist, the error is an [*UnknownObserverError]. After an [*UnknownOutcomeError], that means that the first
	// request has dropped it. The observer of a projection is a [*countersign.MalformedError]: call DropProjection instead.
	DropObserver(ctx context.Context, req DropObserver) error
}

// DropObserver is the request of [ObserverDropper.DropObserver].
type DropObserver struct {
	Key ObserverKey

	Operator, Reason string // optional: who requests it, and why. With an Operator, the store records it
}

// Check returns the first error in the request: a [*countersign.MalformedError] or a [*countersign.LimitError].
func (r DropObserver) Check() error {
	if err := r.Key.Check(); err != nil {
		return err
	}
	if err := valid.Text("operator", r.Operator, countersign.MaxIdentityBytes); err != nil {
		return err
	}
	return valid.Text("reason", r.Reason, MaxErrorBytes)
}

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
