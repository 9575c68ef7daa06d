package rows

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

const (
	CauseOfSecondEffect = "two transactions get past LockMessage at once, or the later one reads a snapshot from before the lock."
	causeOfDeadlock     = "the server has rolled back the victim of the deadlock, and the backend has not noticed. " + RemedyOfEnd
)

// deliverRowsAtOnce delivers each message to several callers at the same time, in two processes.
func deliverRowsAtOnce(s *rowSession) {
	const callers = 4
	handles := []*session.Handle{s.actor, s.observer}
	for _, way := range s.ways() {
		if way == throughAtomically {
			continue // it knows no messages
		}
		for range s.hooks.LimitRounds(3) {
			m := s.newMessage(way)
			var wg sync.WaitGroup
			for caller := range callers {
				wg.Go(func() {
					defer suite.FailOnPanic(s.T)
					s.deliverUntilSettled(handles[caller%len(handles)], m)
				})
			}
			wg.Wait()
			s.verify(m, CauseOfSecondEffect)
		}
	}
}

// deadlockOnRows lets two handlers write the same two rows in opposite orders. Both ignore errors, so the victim goes on writing.
//
// It takes the last way that the backend has: a deadlock in a savepoint is the hardest to survive, and a server can take a second
// to find each one.
func deadlockOnRows(s *rowSession) {
	ways := s.ways()
	way := ways[len(ways)-1]
	handles := [2]*session.Handle{s.actor, s.observer}
	messages := [2]*rowMessage{s.newMessage(way), s.newMessage(way)}
	written := [2]chan struct{}{make(chan struct{}), make(chan struct{})}
	var wg sync.WaitGroup
	for own, hd := range handles {
		other := 1 - own
		cross := func(ctx context.Context, tx store.Backend) error {
			first := s.hooks.WriteRow(ctx, hd.Backend, tx, fmt.Sprint("contested-", own))
			close(written[own])
			awaitRival(written[other])
			second := s.hooks.WriteRow(ctx, hd.Backend, tx, fmt.Sprint("contested-", other))
			return errors.Join(first, second)
		}
		script := rowScript{event: "two handlers write two rows in opposite orders", at: justAfter(firstRow), disturb: cross, reaction: ignoresErrors}
		wg.Go(func() {
			defer suite.FailOnPanic(s.T)
			s.deliver(s.Context(), hd, messages[own], script)
		})
	}
	wg.Wait()
	for i, m := range messages {
		s.verifyAndRepeat(handles[i], m, causeOfDeadlock)
	}
}

// awaitRival waits for the other handler, but not for long: if the database has one writer at a time, that can't begin.
func awaitRival(hasWritten <-chan struct{}) {
	due, stop := timer.Start(250 * time.Millisecond)
	defer stop()
	select {
	case <-hasWritten:
	case <-due:
	}
}
