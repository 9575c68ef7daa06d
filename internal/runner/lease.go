package runner

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/timer"
)

// A Lease keeps a lease from a store alive by renewing it, and ends a context when it is lost. It times the lease with
// this process's monotonic clock, from just before the request was sent. So handlers are stopped before the store gives
// the lease to somebody else, even if the store is unreachable or this process was paused. The exception is a [Stall],
// during which the store can give the lease to nobody.
//
// The lease is renewed after a third of its length, and a failed renewal is retried after a twentieth. Without a
// renewal, the context ends after seven eighths.
type Lease struct {
	terms Terms
	end   context.CancelCauseFunc // cancels held
	ended chan struct{}           // closed when the lease has expired or is lost
	once  sync.Once
	held  context.Context // the context that Hold has returned
	busy  chan struct{}   // has a value while the lease is being renewed

	stall  atomic.Pointer[Stall] // set by a database with a single writer when a renewal asks for its lock
	joined atomic.Bool           // the latest renewal has asked that database for its write lock

	mu      sync.Mutex
	asked   time.Time     // when the latest successful claim or renewal was sent
	renewed chan struct{} // closed by the next renewal; nil until somebody waits for that
	expiry  *timer.Timer  // calls expire; nil until the first renewal is due, because most leases end sooner
	renewal *timer.Timer  // calls keep when the next renewal is due
	err     error         // the error of the latest renewal

	isClosed bool
}

// Terms say how long a [Lease] lasts, and how to renew it.
type Terms struct {
	Length time.Duration // how long the store grants the lease, with the claim and with each renewal
	// Renew asks the store for the lease again. If the error [IsFinal], the lease is lost.
	Renew func(ctx context.Context) error
	// Expired returns the cause that ends the lease's context if it was not renewed in time.
	// err is the last error of Renew, or nil.
	Expired func(err error) error
}

// Hold keeps a lease that the store has granted, and renews it until [Lease.Close] or until ctx
// ends. asked is the time before the claim was sent. The context that it returns ends with ctx
// or with the lease.
func Hold(ctx context.Context, asked time.Time, terms Terms) (context.Context, *Lease) {
	held, end := context.WithCancelCause(ctx)
	l := &Lease{terms: terms, end: end, ended: make(chan struct{}), held: held, busy: make(chan struct{}, 1), asked: asked}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.renewal = timer.AfterFunc(l.untilRenewal(), l.keep)
	return held, l
}

// Ready returns nil if a handler may start. If half of the lease has passed since it was
// renewed, as after a pause of the process, Ready waits until the store has confirmed it. If
// ctx ends before, the error is its cause.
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

// untilRenewal returns how long it takes until a third of the lease has passed.
func (l *Lease) untilRenewal() time.Duration { return time.Until(l.asked.Add(l.terms.Length / 3)) }

// keep renews the lease if that is due, and sets the timer for the next renewal. That timer calls it.
func (l *Lease) keep() {
	select {
	case l.busy <- struct{}{}:
	default:
		return // Close has taken the channel for good
	}
	defer func() { <-l.busy }()
	l.mu.Lock()
	if l.expiry == nil && !l.isClosed {
		l.expiry = timer.AfterFunc(l.left(), l.expire)
	}
	pause := l.untilRenewal() // somebody may have called Renewed meanwhile
	l.mu.Unlock()
	failed := pause <= 0 && l.held.Err() == nil && !l.renew(l.held)
	if failed {
		pause = l.terms.Length / 20
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if failed && l.held.Err() == nil && l.joined.Load() && l.isStalled() {
		pause = min(pause, stallPoll) // other writers will wait for this renewal
	} else {
		l.stall.Load().leave(l)
	}
	if l.held.Err() == nil {
		l.renewal.Reset(max(pause, l.untilRenewal()))
	}
}

// renew sends one renewal to the store, and ends the lease if it is refused. It returns false if the store did not
// answer, so that the renewal must be retried.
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

// Renewed extends the lease after the store has renewed it. asked is when that request was sent.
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

// left returns how long handlers may still run. An eighth of the lease is kept back, for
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

// isStalled reports whether a [Stall] keeps the lease alive. The caller holds l.mu.
func (l *Lease) isStalled() bool { return l.stall.Load().protects(l, time.Now().Add(l.left())) }

func (l *Lease) lose(cause error) {
	l.once.Do(func() { close(l.ended) })
	l.end(cause)
}

// Ended returns a channel that is closed when the lease has expired or is lost. Unlike the
// context, it stays open if only the context of [Hold] has ended.
func (l *Lease) Ended() <-chan struct{} { return l.ended }

// Close ends the context, and stops renewing the lease.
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

// An urgency tells a store that a request must not queue behind handlers' transactions. It is a context value, because
// it has to cross the drivers of other modules.
type urgency struct {
	isUrgent bool
	renewal  *Lease // the lease that the request renews, or nil: see [Stall]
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

// NotUrgent returns a context without the mark of [Urgent], for a request that would hold up other urgent ones.
func NotUrgent(ctx context.Context) context.Context {
	return context.WithValue(ctx, urgencyKey{}, urgency{})
}

// IsUrgent reports whether the context comes from [Urgent].
func IsUrgent(ctx context.Context) bool { return urgencyOf(ctx).isUrgent }

const (
	catchUpTime = time.Second           // the longest that other writers wait for delayed renewals
	stallPoll   = 50 * time.Millisecond // how often a lease checks whether a stall is over
)

// A Stall keeps leases alive while a user's transaction in this process holds the only write lock
// of a database. They can't be renewed meanwhile, but nobody can take them over either. After the
// transaction, their renewals go before other writers. The zero value is ready to use.
type Stall struct {
	mu       sync.Mutex
	began    time.Time       // when the last transaction got the lock
	locked   bool            // that transaction still has the lock
	renewing map[*Lease]bool // the leases whose renewals wait for the lock
	late     map[*Lease]bool // the leases whose renewals the last transaction has delayed
	caughtUp chan struct{}   // closed when late becomes empty
	deadline time.Time       // when other writers stop waiting for the late renewals
}

// Join registers a lease renewal that waits for the write lock. The store calls it for each request that wants the
// lock, and it ignores all other requests.
func (s *Stall) Join(ctx context.Context) {
	l := urgencyOf(ctx).renewal
	if l == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if ctx.Err() != nil {
		return // the attempt is over, so nobody would call leave
	}
	if s.renewing == nil {
		s.renewing = map[*Lease]bool{}
	}
	s.renewing[l] = true
	l.stall.Store(s)
	l.joined.Store(true)
}

// leave says that a lease no longer waits for the lock. s can be nil.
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

// Begin says that a user's transaction has got the write lock.
func (s *Stall) Begin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.began = time.Now()
	s.locked = true
}

// End says that the write lock is free. It does nothing without a [Stall.Begin] before.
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

// AwaitRenewals waits for the renewals that the last transaction has held up, at most a second.
// A claim that went first would take over their leases.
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

// protects reports whether a lease must stay alive past its expiry: its renewal is blocked by a transaction that got
// the write lock before that time. s can be nil.
func (s *Stall) protects(l *Lease, expiry time.Time) bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	catchingUp := s.late[l] && time.Now().Before(s.deadline)
	return s.renewing[l] && s.began.Before(expiry) && (s.locked || catchingUp)
}
