package letters

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
)

// A Replayer takes the letters of one handler that an operator has marked. It needs nothing of the broker. Each letter goes this way:
//
//  1. Its mark is leased, and the take is counted. That is durable before the handler runs, so a letter that kills its process
//     uses up its takes.
//  2. It is handled like a delivery, while the lease is renewed. If the lease ends all the same, or the broker delivers the message
//     meanwhile, the answer or the record of the message lets only one of the two have an effect.
//  3. The mark is deleted, and the result is noted. After a crash before that, the next take finds the answer.
//
// It handles one letter at a time, so that a crash counts against no other one. All consumers together handle one
// letter of an order key at a time, the oldest first.
type Replayer struct {
	Store   Store
	Handler string // or the scope of a gate
	IsGate  bool
	Logger  *slog.Logger

	// BeginsLate delays the first look. It is for a store that is reached through a user's InTx, which then sees no
	// call of a short-lived consumer.
	BeginsLate bool

	// Handle tries a letter once. After an error the result is open, and the letter is tried again.
	Handle func(ctx context.Context, r deadletter.Review, c deadletter.Content) (deadletter.Result, error)

	taker   deadletter.Taker
	reached deadletter.Store // only for listening; nil before the first request
}

// Run replays letters until ctx ends. handling is the context of a letter that has been taken.
func (r *Replayer) Run(ctx, handling context.Context) {
	r.taker = deadletter.Taker{Handler: r.Handler, ID: rand.Text(), IsGate: r.IsGate, Worklist: &deadletter.Worklist{}}
	if r.BeginsLate && runner.Sleep(ctx, deadletter.MarkPoll) != nil {
		return
	}
	for ctx.Err() == nil {
		err := r.replayOrWait(ctx, handling)
		if port.IsHidden(err) { // then nobody can mark a letter
			return
		}
		if err != nil && ctx.Err() == nil {
			r.Logger.DebugContext(ctx, "ack: looking for marked dead letters again", "error", err)
			_ = runner.Sleep(ctx, deadletter.MarkPoll)
		}
	}
}

// replayOrWait replays one letter, or waits until there may be one.
func (r *Replayer) replayOrWait(ctx, handling context.Context) error {
	if r.reached == nil {
		return r.Store(ctx, func(_ context.Context, s deadletter.Store) error {
			r.reached = s
			return nil
		})
	}
	woken, leave := r.reached.ListenForMarks(r.Handler)
	defer leave()
	var taken deadletter.Review
	var found bool
	err := r.Store(ctx, func(ctx context.Context, s deadletter.Store) (err error) {
		taken, found, err = s.TakeMark(ctx, r.taker)
		return err
	})
	switch {
	case err != nil:
		return err
	case found:
		return r.replay(handling, taken)
	}
	due, stopTimer := timer.Start(deadletter.MarkPoll)
	defer stopTimer()
	select {
	case <-woken:
	case <-due:
	case <-ctx.Done():
	}
	return nil
}

// settleTimeout is how long the end of a replay is repeated. After that, the next take settles it.
const settleTimeout = 5 * time.Second

func (r *Replayer) replay(ctx context.Context, taken deadletter.Review) error {
	log := r.Logger.With("subject", countersign.NewSubject(countersign.DeliverySubject, taken.Key))
	result, open := r.handleLeased(ctx, taken)
	result.IsOfGate = r.IsGate
	settle := func(ctx context.Context, s deadletter.Store) error { return s.EndMark(ctx, taken.Mark, result) }
	if open != nil {
		log.WarnContext(ctx, "ack: a replay was interrupted, and is tried again", "error", open)
		settle = func(ctx context.Context, s deadletter.Store) error { return s.ReleaseMark(ctx, taken.Mark) }
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), settleTimeout)
	defer cancel()
	err := runner.Retry{}.Do(ctx, func(ctx context.Context) error { return r.Store(ctx, settle) })
	if err != nil {
		log.WarnContext(ctx, "ack: the end of a replay was not stored", "error", err)
	}
	return err
}

// handleLeased reads and handles a letter, and renews its lease meanwhile.
func (r *Replayer) handleLeased(ctx context.Context, taken deadletter.Review) (deadletter.Result, error) {
	var renewals sync.WaitGroup
	defer renewals.Wait()
	renewing, stop := context.WithCancel(ctx)
	defer stop()
	renewals.Go(func() {
		for runner.Sleep(renewing, deadletter.MarkLease/3) == nil { // the next renewal makes up for one that fails
			_ = r.Store(renewing, func(ctx context.Context, s deadletter.Store) error { return s.RenewMark(ctx, taken.Mark) })
		}
	})
	var content deadletter.Content
	var found bool
	err := r.Store(ctx, func(ctx context.Context, s deadletter.Store) (err error) {
		content, found, err = s.ReadLetter(ctx, taken.Head)
		return err
	})
	switch {
	case errors.Is(err, deadletter.ErrDamaged):
		return deadletter.Result{Undecoded: "its stored content is damaged"}, nil
	case err != nil:
		return deadletter.Result{}, err
	case !found:
		return deadletter.Result{}, errDeleted
	}
	if taken.Label.Subject != "" {
		ctx = datasubject.With(ctx, taken.Label)
	}
	return r.Handle(ctx, taken, content)
}

var errDeleted = errors.New("its dead letter was deleted")
