package rows

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/cases/outages"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
	"github.com/countersign/countersign/storetest/netfault"
)

// Cases test the main promise: a handler's rows, its follow-up job and its answer are committed together, or not
// at all. Most of them have the same steps, those of [rowSession.play]:
//
//  1. A message is delivered through Atomically, once.Do or once.In. A [rowScript] says what goes wrong at which step of the handler,
//     and what the handler makes of errors.
//  2. Another handle reads what is stored, and [rowSession.verify] compares that with what the caller was told.
//  3. The message is delivered again on the first handle, and nothing goes wrong. That must settle it.
//  4. Everything is verified again. Now there is exactly one effect, and nothing of the first delivery has been committed late.
//
// Databases differ in what they allow: one goes on after a failed statement, another fails the commit, and a third runs the body
// again. So the cases don't predict the outcome. They accept each one that is whole, and that is reported truthfully.
var Cases = []suite.Case{
	rowCase("hooks_work_in_the_transaction", func(*rowSession) {}), // every session checks them
	rowCase("follow_the_outcome_of_a_transaction", throughAtomically.endInEachWay),
	rowCase("follow_the_outcome_of_once_do", throughOnceDo.endInEachWay, suite.NeedAnswers),
	rowCase("follow_the_outcome_of_once_in", throughOnceIn.endInEachWay, suite.NeedOnceIn),
	rowCase("of_several_messages_stay_apart", handleBatches, suite.NeedOnceIn),
	rowCase("follow_failed_and_unknown_commits", failCommitsOfRows, suite.NeedFaults),
	rowCase("are_not_written_after_the_end", writeRowsAfterTheEnd),
	rowCase("of_concurrent_deliveries_are_written_once", deliverRowsAtOnce, suite.NeedAnswers),
	rowCase("stay_whole_in_a_deadlock", deadlockOnRows),
	rowCase("stay_whole_if_the_server_ends_a_transaction", throughAtomically.endOnTheServer, suite.NeedEndings),
	rowCase("stay_whole_if_the_server_ends_once_do", throughOnceDo.endOnTheServer, suite.NeedAnswers, suite.NeedEndings),
	rowCase("stay_whole_if_the_server_ends_once_in", throughOnceIn.endOnTheServer, suite.NeedOnceIn, suite.NeedEndings),
}

func rowCase(name string, run func(s *rowSession), needs ...suite.Need) suite.Case {
	return suite.Case{Group: "rows", Name: name, Needs: append([]suite.Need{suite.NeedRows, suite.NeedTransactions}, needs...), Run: func(t suite.T, h suite.Harness) {
		t.Helper()
		run(newRowSession(session.NewDatabase(t, h)))
	}}
}

const (
	causeOfLostSuccess = "the user's statements don't run in the transaction that has the library's requests, or that is not committed."
	CauseOfKeptFailure = "after an error of the handler, its transaction or savepoint is not rolled back, or not all of the user's statements are in it."
	CauseOfKeptPanic   = "the transaction is not rolled back after a panic. Roll back in a deferred call."
	CauseOfEndedCtx    = "the transaction is committed although its context has ended, and statements have failed for that reason."
	causeOfFailedWrite = "a failed statement has ended the transaction, and the backend has not noticed. " + RemedyOfEnd
	causeOfCommitFault = "the error of a commit does not say what became of it. Only ErrUnknownOutcome may follow a commit that was carried out."
	CauseOfLateWrite   = "the transaction that the body gets still leads to the connection, or to the pool, after it has ended."

	CauseOfEarlyCommitted = "the backend calls the function that engine.Join returns before it knows that the commit has succeeded."

	CauseOfRetriedDuplicate = "the error of the user's statement is treated like one of the driver's own, which is retried or reported as busy. " +
		"Only conflicts and lost connections get an error of package store. Return a violated constraint of the user's as it is."
)

// An outcome is one way for a handler to end, or to be disturbed, that needs no help from the server.
type outcome struct {
	event     string
	disturb   func(ctx context.Context, tx store.Backend, cancel context.CancelFunc) error
	reactions []reaction
	cause     string
}

func (s *rowSession) outcomes() []outcome {
	return []outcome{
		{
			event:     "nothing goes wrong",
			disturb:   func(context.Context, store.Backend, context.CancelFunc) error { return nil },
			reactions: []reaction{returnsErrors},
			cause:     causeOfLostSuccess,
		},
		{
			event:     "the handler meets an error of its own",
			disturb:   func(context.Context, store.Backend, context.CancelFunc) error { return model.ErrBody },
			reactions: []reaction{returnsErrors, refusesAfterErrors},
			cause:     CauseOfKeptFailure,
		},
		{
			event:     "the handler panics",
			disturb:   func(context.Context, store.Backend, context.CancelFunc) error { panic(ErrHandlerPanic) },
			reactions: []reaction{returnsErrors},
			cause:     CauseOfKeptPanic,
		},
		{
			event: "the context ends",
			disturb: func(_ context.Context, _ store.Backend, cancel context.CancelFunc) error {
				cancel()
				return nil
			},
			reactions: []reaction{returnsErrors, ignoresErrors},
			cause:     CauseOfEndedCtx,
		},
		{
			event: "a statement of the user's violates a primary key",
			disturb: func(ctx context.Context, tx store.Backend, _ context.CancelFunc) error {
				return s.hooks.WriteRow(ctx, s.actor.Backend, tx, TakenRow)
			},
			reactions: allReactions,
			cause:     causeOfFailedWrite,
		},
	}
}

// playOutcome is [rowSession.play] with a context that the outcome can end.
func (s *rowSession) playOutcome(way rowWay, o outcome, at rowPosition, r reaction) *rowDelivery {
	s.Helper()
	ctx, cancel := context.WithCancel(s.Context())
	defer cancel()
	disturb := func(ctx context.Context, tx store.Backend) error { return o.disturb(ctx, tx, cancel) }
	return s.play(ctx, way, rowScript{event: o.event, at: at, disturb: disturb, reaction: r, cause: o.cause})
}

// endInEachWay tries each outcome in the middle of the handler, at its end, and at the end of the transaction around once.In.
func (way rowWay) endInEachWay(s *rowSession) {
	positions := []rowPosition{justAfter(firstRow), justAfter(secondRow)}
	if way == throughOnceIn {
		positions = append(positions, justAfter(rowAfterIn))
	}
	for _, o := range s.outcomes() {
		for _, at := range positions {
			for _, r := range way.possible(o.reactions, at) {
				s.playOutcome(way, o, at, r)
			}
		}
	}
	if way != throughAtomically {
		s.requireRefusal(way)
	}
	if way == throughOnceDo {
		s.requireRefusalOfDuplicate()
	}
}

// requireRefusal checks that a refusal is stored at once if nothing stands in its way.
func (s *rowSession) requireRefusal(way rowWay) {
	s.Helper()
	d := s.play(s.Context(), way, rowScript{
		event:    "the handler finds a reason to refuse",
		at:       justAfter(secondRow),
		disturb:  func(context.Context, store.Backend) error { return model.ErrBody },
		reaction: refusesAfterErrors,
		cause:    CauseOfKeptFailure,
	})
	if !d.isAckSafe {
		s.failDelivery(d, "the refusal can't be acknowledged", "the rollback of the handler's rows leaves the transaction or the connection unusable.")
	}
}

// requireRefusalOfDuplicate checks that a handler can refuse its message because a row exists. If the backend takes that error for one
// that will pass, the message is delivered for ever.
func (s *rowSession) requireRefusalOfDuplicate() {
	s.Helper()
	d := s.play(s.Context(), throughOnceDo, rowScript{
		event: "a statement of the user's violates a primary key",
		at:    justAfter(secondRow),
		disturb: func(ctx context.Context, tx store.Backend) error {
			return s.hooks.WriteRow(ctx, s.actor.Backend, tx, TakenRow)
		},
		isLasting: true,
		reaction:  refusesAfterErrors,
		cause:     causeOfFailedWrite,
	})
	if !d.isAckSafe {
		s.failDelivery(d, "the refusal can't be acknowledged", CauseOfRetriedDuplicate)
	}
}

// failCommitsOfRows makes the commit of an answer or of a refusal fail, or loses the reply to it.
func failCommitsOfRows(s *rowSession) {
	type commitFault struct {
		event         string
		refused, lost error
	}
	var next atomic.Pointer[commitFault]
	s.actor = s.db.HandleWith(suite.OpenOptions{Faults: func(commits bool) (refused, lost error) {
		if !commits {
			return nil, nil
		}
		if fault := next.Swap(nil); fault != nil {
			return fault.refused, fault.lost
		}
		return nil, nil
	}})
	failure := &store.UnavailableError{Reason: "the case has disturbed the commit"}
	for _, fault := range []commitFault{
		{event: "the next commit is made to fail", refused: failure},
		{event: "the reply to the next commit is made to get lost", lost: failure},
	} {
		for _, way := range s.ways() {
			for _, r := range way.possible([]reaction{returnsErrors, refusesAfterErrors}, justAfter(secondRow)) {
				s.play(s.Context(), way, rowScript{event: fault.event, at: justAfter(secondRow), reaction: r, cause: causeOfCommitFault,
					disturb: func(context.Context, store.Backend) error {
						next.Store(&fault)
						if r == refusesAfterErrors {
							return model.ErrBody
						}
						return nil
					},
				})
			}
		}
	}
}

// writeRowsAfterTheEnd keeps a transaction beyond each outcome, as a goroutine of the handler can. It writes through that while the
// connection is in the pool, and again while the next transaction has it.
func writeRowsAfterTheEnd(s *rowSession) {
	for i, o := range s.outcomes() {
		var writeLate func(id string) error
		keeping := o
		keeping.disturb = func(ctx context.Context, tx store.Backend, cancel context.CancelFunc) error {
			writeLate = func(id string) error { return s.hooks.WriteRow(context.WithoutCancel(ctx), s.actor.Backend, tx, id) }
			return o.disturb(ctx, tx, cancel)
		}
		s.playOutcome(throughAtomically, keeping, justAfter(secondRow), returnsErrors)

		check := func(when, id string, err error) {
			if n := s.countRows(id); err == nil || n > 0 {
				s.Fatalf("a transaction has ended (%s). A row that is written through it %s must get an error, and not be stored. The error is %v, and %d rows are stored.\n%s%s",
					o.event, when, err, n, suite.CauseLabel, CauseOfLateWrite)
			}
		}
		idle, busy := fmt.Sprint("late-idle-", i), fmt.Sprint("late-busy-", i)
		check("afterwards", idle, writeLate(idle))

		var lateErr error
		s.play(s.Context(), throughAtomically, rowScript{event: "an earlier transaction is written to", at: justAfter(firstRow), cause: CauseOfLateWrite,
			disturb: func(context.Context, store.Backend) error {
				lateErr = writeLate(busy)
				return nil
			},
		})
		check("during the next transaction", busy, lateErr)
	}
}

const (
	RemedyOfEnd = "Later statements then commit by themselves, or begin a new transaction that is committed. " +
		"After such an error, all later statements and the commit must fail, whatever the handler does: see engine.InTx and engine.Exec. " +
		"If you use them already, no error has reached engine.Exec: make it fail when the connection has left its transaction."
	CauseOfUnnoticedEnd = "the server has rolled the transaction back, and the backend has not noticed. " + RemedyOfEnd
	CauseOfWrongKind    = "the driver returns the server's error as it is. Return a *store.BusyError for a conflict, and a *store.UnavailableError for a lost connection."
)

// endOnTheServer lets the server end the transaction in each way of the harness, at each position, with each reaction of the handler.
func (way rowWay) endOnTheServer(s *rowSession) {
	for _, name := range slices.Sorted(maps.Keys(s.hooks.Endings)) {
		s.checkEnding(name)
		for _, at := range s.positions(way) {
			for _, r := range way.possible(allReactions, at) {
				d := s.play(s.Context(), way, s.endingScript(name, at, r))
				s.requireAnotherTry(d)
			}
		}
	}
}

func (s *rowSession) endingScript(name string, at rowPosition, r reaction) rowScript {
	end := s.hooks.Endings[name]
	return rowScript{
		event:    fmt.Sprintf("the server ends the transaction (%s)", name),
		at:       at,
		disturb:  func(ctx context.Context, tx store.Backend) error { return end(ctx, s.observer.Backend, tx) },
		reaction: r,
		cause:    CauseOfUnnoticedEnd,
	}
}

// requireAnotherTry checks that once.Do, unless it has settled the message, tells its caller to try again.
func (s *rowSession) requireAnotherTry(d *rowDelivery) {
	s.Helper()
	if d.message.way == throughOnceDo && !d.isAckSafe && !isWorthRepeating(d.err) {
		s.failDelivery(d, "the error must match ErrRetryable or ErrUnknownOutcome", CauseOfWrongKind)
	}
}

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

// OutageCases belong to the groups that cut connections and kill the server, which authors run on a server of their own.
var OutageCases = []suite.Case{
	{Group: "wire", Name: "each_message_of_a_handler_with_rows_lost", Needs: []suite.Need{suite.NeedWire, suite.NeedRows, suite.NeedAnswers}, Run: loseEachMessageOfRows},
	{Group: "kill", Name: "rows_and_answers_survive_together", Needs: []suite.Need{suite.NeedKill, suite.NeedRows, suite.NeedAnswers}, Run: killBetweenRows},
}

const (
	CauseOfLostMessage = "after a lost connection, the transaction goes on with another one, or is reported as failed although its commit was sent."
	causeOfKill        = "the user's table is less durable than the library's, or the transaction goes on with a new connection after the server is back."
)

// loseEachMessageOfRows loses each message that once.Do and its handler send, and each reply.
func loseEachMessageOfRows(t suite.T, h suite.Harness) {
	w := outages.NewWireSession(t, h)
	s := newRowSession(w.DB)
	for i, r := range []reaction{returnsErrors, ignoresErrors} {
		w.LoseEach(fmt.Sprint("rows-", i), func(name string, _ *netfault.Fault) error {
			m := &rowMessage{way: throughOnceDo, id: name}
			d := s.deliver(t.Context(), w.Proxied, m, rowScript{event: "a message on the wire is lost", reaction: r})
			s.verifyAndRepeat(s.actor, m, CauseOfLostMessage)
			s.requireAnotherTry(d)
			return d.err
		})
	}
}

// killBetweenRows kills the server after one message is answered, between the rows of the next one. Its handler goes on when the
// server is back.
func killBetweenRows(t suite.T, h suite.Harness) {
	s := newRowSession(session.NewDatabase(t, h))
	answered := s.newMessage(throughOnceDo)
	s.deliverUntilSettled(s.actor, answered)

	var killErr error
	interrupted := s.newMessage(throughOnceDo)
	d := s.deliver(t.Context(), s.actor, interrupted, rowScript{event: "the server is killed", at: justAfter(firstRow), reaction: ignoresErrors,
		disturb: func(context.Context, store.Backend) error {
			killErr = h.Kill(t.Context(), s.observer.Backend)
			return nil
		},
	})
	if killErr != nil {
		t.Fatalf("Harness.Kill: %v", killErr)
	}
	s.requireDisturbance(d)

	_ = s.db.Close() // closing a handle whose server was gone may fail
	s.openHandles()
	s.verifyAndRepeat(s.actor, answered, causeOfKill)
	s.verifyAndRepeat(s.actor, interrupted, causeOfKill)
	s.requireAnotherTry(d)
}
