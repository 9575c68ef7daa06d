package runner

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/timer"
)

// A Lease keeps a lease that a store has granted alive by renewing it, and cancels the handlers' context when the lease
// is lost. It times the lease with this process's monotonic clock, from just before the claim or renewal was sent. So
// handlers are stopped before the store gives the lease to somebody else, even if the store is unreachable or this
// process was paused. The exception is a [Stall]: while a transaction of this process holds the database's only write
// lock, nobody can take the lease over, so it stays alive.
//
// The lease is renewed after a third of its length, and a failed renewal is retried after a twentieth. Without a
// renewal, the handlers' context is cancelled after seven eighths of the length.
type Lease struct {
	terms Terms
	end   context.CancelCauseFunc // cancels held, the context of the handlers that run under the lease
	ended chan struct{}           // closed when the lease has expired or is lost
	once  sync.Once
	held  context.Context // the handlers' context, which [Hold] has returned; it ends with the lease
	busy  chan struct{}   // a semaphore that is full while the lease is being renewed, and after Close

	// stall keeps the lease from expiring while a transaction of this process holds the database's only write lock,
	// which blocks renewals. It is nil until a renewal has requested such a lock.
	stall atomic.Pointer[Stall]
	// joined says that the latest attempt to renew the lease has queued for the database's only write lock, as on
	// SQLite.
	joined atomic.Bool

	mu      sync.Mutex
	asked   time.Time     // when the latest successful claim or renewal was sent
	renewed chan struct{} // closed by the next successful renewal; nil until [Lease.Ready] waits for one
	// expiry is the timer that ends the lease if it is not renewed in time. It is nil until the first renewal is due,
	// because most leases are closed before that.
	expiry  *timer.Timer
	renewal *timer.Timer // fires when the next renewal is due, and calls [Lease.keep] to send it
	err     error        // the error of the latest attempt to renew the lease; nil after a success

	isClosed bool
}

// Terms say how long a [Lease] lasts, and how to renew it.
type Terms struct {
	Length time.Duration // how long the store grants the lease, with the claim and with each renewal
	// Renew asks the store to extend the lease by Length. If retrying its error can't help (see [IsFinal]), the lease
	// is lost.
	Renew func(ctx context.Context) error
	// Expired returns the error with which the handlers' context is cancelled if the lease was not renewed in time. err
	// is the last error of Renew, or nil.
	Expired func(err error) error
}

// Hold keeps a lease that the store has granted alive, by renewing it until [Lease.Close] is called or ctx ends. asked
// is the time just before the claim was sent. The returned context is for the handlers that run under the lease, and
// ends with ctx or when the lease is lost.
func Hold(ctx context.Context, asked time.Time, terms Terms) (context.Context, *Lease) {
	held, end := context.WithCancelCause(ctx)
	l := &Lease{terms: terms, end: end, ended: make(chan struct{}), held: held, busy: make(chan struct{}, 1), asked: asked}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.renewal = timer.AfterFunc(l.untilRenewal(), l.keep)
	return held, l
}

// Ready returns nil when enough of the lease is left for a handler to start. If half of the lease has passed since it
// was renewed, as after a pause of the process, Ready waits until the store has renewed it. If ctx ends first, Ready
// returns the context's cause.
func (l *Lease) Ready(ctx context.Context) error {
	for {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		l.mu.Lock()
		if time.Since(l.asked) < l.terms.Length/2 {
			l.mu.Unlock()
			return nil
		}
		if l.renewed == nil {
			l.renewed = make(chan struct{})
		}
		renewed := l.renewed
		l.mu.Unlock()
		select {
		case <-renewed:
		case <-ctx.Done():
		}
	}
}

// untilRenewal returns the time until the next renewal is due, which is after a third of the lease's length.
func (l *Lease) untilRenewal() time.Duration { return time.Until(l.asked.Add(l.terms.Length / 3)) }

// keep is the callback of the lease's renewal timer. It renews the lease if a renewal is due, and sets the timer for
// the next one.
func (l *Lease) keep() {
	select {
	case l.busy <- struct{}{}:
	default:
		return // don't renew a closed lease; Close takes the semaphore l.busy and never releases it
	}
	defer func() { <-l.busy }()
	l.mu.Lock()
	if l.expiry == nil && !l.isClosed {
		l.expiry = timer.AfterFunc(l.left(), l.expire)
	}
	// pause is the time until the next lease renewal is due. It is positive if the lease was renewed after this timer
	// was set.
	pause := l.untilRenewal()
	l.mu.Unlock()
	failed := pause <= 0 && l.held.Err() == nil && !l.renew(l.held)
	if failed {
		pause = l.terms.Length / 20
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if failed && l.held.Err() == nil && l.joined.Load() && l.isStalled() {
		// A transaction of this process blocks the lease renewal with the database's write lock. Retry soon, because
		// once the lock is free, other writers wait until the lease is renewed.
		pause = min(pause, stallPoll)
	} else {
		l.stall.Load().leave(l)
	}
	if l.held.Err() == nil {
		l.renewal.Reset(max(pause, l.untilRenewal()))
	}
}

// renew sends one lease renewal to the store, and ends the lease if the store refuses it or is closed. It returns false
// after any other error, so that the renewal must be retried.
func (l *Lease) renew(ctx context.Context) bool {
	l.joined.Store(false)
	ctx = context.WithValue(ctx, urgencyKey{}, urgency{isUrgent: true, renewal: l})
	attempt, cancel := context.WithTimeout(ctx, l.terms.Length/4)
	defer cancel()
	asked := time.Now()
	err := l.terms.Renew(attempt)
	switch {
	case err == nil:
		l.Renewed(asked)
	case IsFinal(err):
		l.lose(err)
	default:
		l.mu.Lock()
		l.err = err
		l.mu.Unlock()
		return false
	}
	return true
}

// Renewed moves this process's deadline for the lease after the store has renewed it. asked is when the renewal request
// was sent.
func (l *Lease) Renewed(asked time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !asked.After(l.asked) {
		return
	}
	l.asked, l.err = asked, nil
	if l.expiry != nil {
		l.expiry.Reset(l.left())
	}
	if l.renewed != nil {
		close(l.renewed)
		l.renewed = nil
	}
}

// left returns how long handlers may still run under the lease. An eighth of the lease's length is a safety margin, for
// handlers that need a moment to return, and for clocks that run at different speeds.
func (l *Lease) left() time.Duration {
	return time.Until(l.asked.Add(l.terms.Length - l.terms.Length/8))
}

func (l *Lease) expire() {
	l.mu.Lock()
	err := l.err
	alive := l.held.Err() == nil && (l.left() > 0 || l.isStalled())
	if alive {
		l.expiry.Reset(max(l.left(), stallPoll))
	}
	l.mu.Unlock()
	if !alive {
		l.lose(l.terms.Expired(err))
	}
}

// isStalled reports whether a transaction of this process blocks the lease's renewal by holding the database's only
// write lock. Nobody can take the lease over meanwhile, so it must not expire: see [Stall]. The caller holds l.mu.
func (l *Lease) isStalled() bool { return l.stall.Load().protects(l, time.Now().Add(l.left())) }

func (l *Lease) lose(cause error) {
	l.once.Do(func() { close(l.ended) })
	l.end(cause)
}

// Ended returns a channel that is closed when the lease has expired or is lost. Unlike the context that [Hold] returns,
// the channel stays open if only the context that was passed to Hold has ended.
func (l *Lease) Ended() <-chan struct{} { return l.ended }

// Close cancels the context that [Hold] has returned, and stops renewing the lease.
func (l *Lease) Close() {
	l.end(nil)
	l.mu.Lock()
	l.isClosed = true
	l.renewal.Stop()
	if l.expiry != nil {
		l.expiry.Stop()
	}
	l.mu.Unlock()
	l.busy <- struct{}{} // waits for a running renewal, whose context has just been cancelled
	l.stall.Load().leave(l)
}

// An urgency tells a store that a request, such as a lease renewal, must not queue behind handlers' transactions. It is
// a context value, because it has to pass through drivers that live in other Go modules.
type urgency struct {
	isUrgent bool
	renewal  *Lease // the lease that the request renews, for [Stall.Join]; nil for other requests
}

type urgencyKey struct{}

func urgencyOf(ctx context.Context) urgency {
	u, _ := ctx.Value(urgencyKey{}).(urgency)
	return u
}

// Urgent returns the context for short requests that running handlers depend on, such as the renewal of a lease. A
// store does not let them queue behind the handlers' own transactions.
func Urgent(ctx context.Context) context.Context {
	return context.WithValue(ctx, urgencyKey{}, urgency{isUrgent: true})
}

// NotUrgent undoes [Urgent]: requests with the returned context get no priority when they wait for the database. Use it
// for a request that may wait long for a lock, so that it does not hold a connection that lease renewals need.
func NotUrgent(ctx context.Context) context.Context {
	return context.WithValue(ctx, urgencyKey{}, urgency{})
}

// IsUrgent reports whether requests with ctx may skip ahead of handlers' transactions when they wait for the database,
// as lease renewals do: see [Urgent].
func IsUrgent(ctx context.Context) bool { return urgencyOf(ctx).isUrgent }

const (
	// catchUpTime limits how long delayed lease renewals have priority over other writers. It counts from the moment
	// when the transaction that blocked the renewals frees the database's write lock.
	catchUpTime = time.Second
	// stallPoll is the interval at which a lease checks again while the database's write lock blocks its renewal.
	stallPoll = 50 * time.Millisecond
)

// A Stall keeps leases from expiring while a user's transaction in this process holds the database's only write lock,
// as on SQLite. That lock blocks lease renewals, but it also keeps other workers from taking the jobs over. When the
// transaction ends, the blocked renewals run before other writes. The zero value is ready to use.
type Stall struct {
	mu       sync.Mutex
	began    time.Time       // when the latest user transaction got the database's write lock
	locked   bool            // a user's transaction holds the database's write lock now
	renewing map[*Lease]bool // the leases whose renewals are waiting for the database's write lock
	// late has the leases that still need renewing because the last user transaction held the database's write lock.
	late     map[*Lease]bool
	caughtUp chan struct{} // closed when all lease renewals that the last user transaction blocked are done
	deadline time.Time     // when other writers stop waiting for the delayed lease renewals
}

// Join registers a lease renewal that waits for the database's write lock, so that the lease does not expire meanwhile.
// The store calls Join for each request that wants the lock, and Join ignores those that are not renewals.
func (s *Stall) Join(ctx context.Context) {
	l := urgencyOf(ctx).renewal
	if l == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if ctx.Err() != nil {
		// Don't register the lease as waiting for the write lock. Its renewal attempt has already ended, so nothing
		// would remove the registration.
		return
	}
	if s.renewing == nil {
		s.renewing = map[*Lease]bool{}
	}
	s.renewing[l] = true
	l.stall.Store(s)
	l.joined.Store(true)
}

// leave unregisters a lease whose renewal no longer waits for the database's write lock. s can be nil.
func (s *Stall) leave(l *Lease) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.renewing, l)
	if s.late[l] && len(s.late) == 1 {
		close(s.caughtUp)
	}
	delete(s.late, l)
}

// Begin records that a user's transaction has got the database's write lock, which blocks lease renewals until
// [Stall.End].
func (s *Stall) Begin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.began = time.Now()
	s.locked = true
}

// End records that the database's write lock is free again, so that the lease renewals which were waiting for it go
// before other writers. It does nothing unless [Stall.Begin] was called before.
func (s *Stall) End() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.locked && len(s.renewing) > 0 {
		s.late = maps.Clone(s.renewing)
		s.caughtUp = make(chan struct{})
		s.deadline = time.Now().Add(catchUpTime)
	}
	s.locked = false
}

// AwaitRenewals waits up to a second for overdue lease renewals to finish. These are the renewals that the last user
// transaction has blocked by holding the database's write lock. Without this wait, a claim could find the leases
// expired, and take over jobs that are still running.
func (s *Stall) AwaitRenewals(ctx context.Context) {
	s.mu.Lock()
	anyLate := len(s.late) > 0
	caughtUp := s.caughtUp
	deadline := s.deadline
	s.mu.Unlock()
	if !anyLate {
		return
	}
	select {
	case <-caughtUp:
	case <-timer.After(time.Until(deadline)):
	case <-ctx.Done():
	}
}

// protects reports whether the lease l stays valid past expiry, its normal end. It does if a transaction took the
// database's write lock before expiry, and the lease's renewal is waiting for that lock. After the transaction ends,
// the lease stays valid for at most [catchUpTime]. s can be nil.
func (s *Stall) protects(l *Lease, expiry time.Time) bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	catchingUp := s.late[l] && time.Now().Before(s.deadline)
	return s.renewing[l] && s.began.Before(expiry) && (s.locked || catchingUp)
}
