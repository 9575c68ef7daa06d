package mongo

import (
	"container/list"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/store"
)

// # Admission of new transactions
//
// The driver takes a connection for each command, and serves the commands in the order of their arrival. In a burst,
// each command of an open transaction would so wait behind the first commands of all newcomers, until no transaction
// finishes in time. Therefore [Store.InTx] lets work that has begun go first:
//
//  1. It counts the commands that its open transactions have under way. These commands never wait here. A transaction
//     that waits for another system has none, so any number of those can be open.
//  2. A new transaction waits in a queue while that count has reached the window. It fails as busy if it waits too
//     long, and has cost the database nothing then.
//  3. A transaction that is let in counts as one command for as long as the latest answer has taken. Its first command
//     may be the user's own, which the store can't see, and the whole queue would otherwise enter at once.
//  4. The window is at least the driver's default pool. A client doesn't tell the size of its pool, so the window grows
//     by one with each prompt answer while transactions wait, and shrinks by one with each slow answer.
//
// The library's own transactions neither wait nor count, because requests share them and so their number is small.
// The same holds for the transactions of runners and of jobs' handlers, which are limited by their slots.

const (
	// minWindow is the default of the driver's maxPoolSize.
	minWindow = 100

	// slowMargin is how much longer than the fastest answer another one can take and still be prompt.
	slowMargin = 100 * time.Millisecond
)

var errOverloaded = errors.New("more transactions arrive than the database can serve, so limit concurrent requests")

// An admission decides when a new transaction may begin. A nil one admits all, and counts nothing. It is safe for
// concurrent use.
type admission struct {
	mu     sync.Mutex
	count  int       // the commands under way, and the transactions that were just let in
	growth int       // by which the window exceeds minWindow
	queue  list.List // has a channel for each transaction that waits, which is closed to let it in

	slowAnswers int64         // how many there have been
	fastest     time.Duration // of all answers; 0 before the first
	latest      time.Duration // of the last answer
}

// admissionFor returns the admission that a new transaction must pass, or nil if that is part of a runner's work.
func (s *Store) admissionFor(ctx context.Context) *admission {
	marks := port.MarksOf(ctx)
	if marks.IsLeased || marks.Waits != nil {
		return nil
	}
	return &s.admission
}

// admit waits until a new transaction may begin. Unless it fails, call [admission.noteBegun] once afterwards.
//
// It waits for maxWait at most, and leaves the transaction half of the time until the context's deadline. If no
// answer was slow in all that time, connections are not scarce: the window is still growing, or the server is away. The
// transaction then begins all the same, so that it uses a large pool, outlasts a failover or gets the true error.
func (a *admission) admit(ctx context.Context, maxWait time.Duration) error {
	if a == nil {
		return nil
	}
	a.mu.Lock()
	if a.hasRoom() { // then the queue is empty
		a.count++
		a.mu.Unlock()
		return nil
	}
	admitted := make(chan struct{})
	entry := a.queue.PushBack(admitted)
	slowBefore := a.slowAnswers
	a.mu.Unlock()

	if deadline, ok := ctx.Deadline(); ok {
		maxWait = min(maxWait, time.Until(deadline)/2)
	}
	timedOut, stop := timer.Start(maxWait)
	defer stop()
	select {
	case <-admitted:
		return nil
	case <-timedOut:
	case <-ctx.Done():
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	select {
	case <-admitted: // in the same moment
		return nil
	default:
	}
	a.queue.Remove(entry)
	switch {
	case ctx.Err() != nil:
		return &store.NotTakenError{Err: countersign.ContextError(ctx)}
	case a.slowAnswers > slowBefore:
		return &store.BusyError{Waited: maxWait, Err: errOverloaded}
	}
	a.count++
	return nil
}

// noteBegun says that an admitted transaction is about to run its body, or has failed before that.
func (a *admission) noteBegun() {
	if a == nil {
		return
	}
	a.mu.Lock()
	roundTrip := min(a.latest, a.slowAfter())
	a.mu.Unlock()
	timer.AfterFunc(roundTrip, func() { a.add(-1) })
}

// track sends a command of an open transaction. It counts the command meanwhile, and learns from its duration.
func (a *admission) track(send func() error) error {
	if a == nil {
		return send()
	}
	a.add(1)
	defer a.add(-1)
	sent := time.Now()
	err := send()
	if err == nil {
		a.noteAnswer(time.Since(sent))
	}
	return err
}

// add changes the count, and lets waiting transactions in while there is room.
func (a *admission) add(commands int) {
	if a == nil {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.count += commands
	a.admitWaiting()
}

// noteAnswer adapts the window to the duration of a command.
func (a *admission) noteAnswer(took time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.fastest == 0 || took < a.fastest {
		a.fastest = took
	}
	a.latest = took
	switch {
	case took > a.slowAfter():
		a.slowAnswers++
		a.growth = max(a.growth-1, 0)
	case a.queue.Len() > 0:
		a.growth++
		a.admitWaiting()
	}
}

// admitWaiting restores the invariant that transactions wait only while there is no room. It needs a.mu.
func (a *admission) admitWaiting() {
	for a.queue.Len() > 0 && a.hasRoom() {
		a.count++
		close(a.queue.Remove(a.queue.Front()).(chan struct{}))
	}
}

// hasRoom reports whether the count is below the window. It needs a.mu.
func (a *admission) hasRoom() bool { return a.count < minWindow+a.growth }

// slowAfter returns the longest duration of a prompt answer. It needs a.mu.
func (a *admission) slowAfter() time.Duration { return a.fastest + slowMargin }
