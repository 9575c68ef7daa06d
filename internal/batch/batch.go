// Package batch handles many messages in one transaction, for once.DoAll and ack.OnceAll.
//
// A batch decides only the two frequent cases: a message is new, or it is an exact duplicate. Every other message is
// handled alone, by once.Do, and so is each message whose handler fails. So conflicts, refusals, retention and the
// errors of handlers have one set of rules.
package batch

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"reflect"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/internal/untyped"
)

// # Steps
//
// [Call.Run] repeats these steps until each message has a result:
//
//  1. Take the first messages without a result, as many as the [sizer] and the limits allow. Those whose order key is
//     held back get an error instead.
//  2. Try them in one transaction: see transaction.go.
//  3. If it has committed, report the new messages and the duplicates. Handle the others alone.
//  4. If a message may have caused its failure, tell the sizer. The next batches are then smaller, until the suspect is
//     handled alone.
//  5. After any other failure, the database is away. All remaining messages get its error.
//
// # Invariants
//
//   - Each message gets exactly one call of Settle or HandleAlone, and is one operation for telemetry.
//   - New messages commit in their order, because each batch begins with the first message that has no result. They
//     can overtake those that step 3 handles alone, but these are known, too old or malformed.
//   - No new message commits after an earlier one with its order key has failed.
//   - A message never gets the error that the handler has returned for a batch, which may be about another message.
//   - An outage ends the call after a few transactions, however many messages are left.

// The limits of one transaction. They bound how long it holds locks, such as SQLite's only write lock, and what it
// costs to repeat it. A message with more than maxBytes has a batch of its own.
const (
	MaxMessages = 1_000
	maxBytes    = 4 << 20
)

// A Message is one of the messages of a [Call].
type Message struct {
	Identity
	OrderKey string // "" if the message waits for no other
	Size     int    // of its body, in bytes

	// AddOrigin adds what the message has brought with it to a context, such as its sender's trace. It can be nil.
	AddOrigin func(context.Context) context.Context
}

// A Call has the arguments of once.DoAll or ack.OnceAll. Its functions name a message by its index.
type Call struct {
	DB        untyped.Database[any]
	Telemetry countersign.Telemetry // can be nil

	// Handle is the user's handler.
	Handle func(ctx context.Context, tx any, batch iter.Seq2[context.Context, int]) error

	// Settle reports the result of a message that was not handled alone. err is nil for a message that has been
	// committed, now or earlier. Otherwise the message is not to blame, and must be delivered again.
	Settle func(i int, err error)

	// HandleAlone passes a message to once.Do, which must report to t instead of the database's telemetry.
	HandleAlone func(i int, t countersign.Telemetry) Result

	// OnWrappedTx is called at most once, if the transactions have a user's type. That type may override the methods of
	// once.Tx, which a batch does not call. So all messages are then handled alone.
	OnWrappedTx func(tx reflect.Type)
}

// A Result says what has become of a message that was handled alone. The zero value says that it has succeeded, or
// that the caller sees to the rest.
type Result struct {
	Err    error // of once.Do
	IsOpen bool  // the message must be delivered again
	HasRun bool  // its handler has run
}

// WarnOfWrappedTx logs why a program gets no batches: see [Call].OnWrappedTx.
func WarnOfWrappedTx(ctx context.Context, log *slog.Logger, tx reflect.Type) {
	log.WarnContext(ctx, "once: each message of a batch gets a transaction of its own",
		"reason", fmt.Sprintf("%v is not the transaction type of a backend, such as *postgres.Tx", tx))
}

var errHeldBack = fmt.Errorf("once: an earlier message with the same OrderKey has failed: %w", countersign.ErrRetryable)

// An entry is a message with its progress.
type entry struct {
	*Message
	index     int
	operation operation

	needsOwnTx bool // it is neither new nor an exact duplicate
	hasRun     bool // a handler has been given it
	isDone     bool // it has got its call of Settle or HandleAlone
}

// A run is the state of one [Call.Run].
type run struct {
	Call
	entries []entry // from the first one that may have no result
	sizer   sizer

	heldKeys    map[string]bool // the order keys of failed messages
	isTxWrapped bool
	// wasAway says that the last transaction was that of a single message, and has failed before its handler.
	wasAway bool
}

// Run handles the messages in their order, in as few transactions as the limits and the failures allow.
func (c Call) Run(ctx context.Context, messages []Message) {
	r := &run{Call: c, entries: make([]entry, len(messages)), sizer: newSizer(), heldKeys: map[string]bool{}}
	for i := range messages {
		r.entries[i] = entry{Message: &messages[i], index: i}
	}
	defer func() { // entries are left only if the handler has panicked
		for i := range r.entries {
			r.entries[i].operation.finish(false, telemetry.ErrNotReturned)
		}
	}()
	for len(r.entries) > 0 {
		switch first := &r.entries[0]; {
		case first.isDone:
			r.entries = r.entries[1:]
		case r.heldKeys[first.OrderKey]:
			r.settle(ctx, first, errHeldBack)
		case first.needsOwnTx || r.isTxWrapped:
			r.handleAlone(ctx, first)
		case r.sizer.suspectsFirst():
			result := r.handleAlone(ctx, first)
			r.sizer.afterSuspect(result.HasRun && result.Err != nil)
		default:
			r.handleBatch(ctx, r.nextBatch(ctx))
		}
	}
}

// nextBatch returns the messages of the next transaction. It settles those that it passes because they are held back.
func (r *run) nextBatch(ctx context.Context) []*entry {
	batch := make([]*entry, 0, min(r.sizer.size, len(r.entries)))
	bytes := 0
	for i := 0; i < len(r.entries) && len(batch) < r.sizer.size; i++ {
		switch e := &r.entries[i]; {
		case e.isDone:
		case r.heldKeys[e.OrderKey]:
			r.settle(ctx, e, errHeldBack)
		case len(batch) > 0 && bytes+e.Size > maxBytes:
			return batch
		default:
			batch = append(batch, e)
			bytes += e.Size
		}
	}
	return batch
}

func (r *run) handleBatch(ctx context.Context, batch []*entry) {
	r.wasAway = false
	t := &transaction{call: &r.Call, batch: batch}
	switch err := t.commit(ctx); {
	case t.wrappedTx != nil:
		r.isTxWrapped = true
		r.OnWrappedTx(t.wrappedTx)
	case err == nil:
		for i, e := range batch {
			if e.needsOwnTx = t.verdicts[i] == Undecided; !e.needsOwnTx {
				r.settle(ctx, e, nil)
			}
		}
		r.sizer.afterCommit(len(batch))
	case t.isOutage(err):
		r.giveUp(ctx, err)
	default:
		r.sizer.afterFailure(len(batch), t.failedAt(err), t.duration)
	}
}

// handleAlone passes a message to once.Do. One failure of the database can concern only this message, whose lock
// another delivery may hold. A second one in a row is an outage.
func (r *run) handleAlone(ctx context.Context, e *entry) Result {
	e.isDone = true
	t := e.operation.handOver(r.Telemetry)
	result := r.HandleAlone(e.index, t)
	if c, ok := t.(*continuation); ok && result.Err != nil { // in case the message has not got as far as once.Do
		c.begun.finish(false, result.Err)
	}
	if result.IsOpen && e.OrderKey != "" {
		r.heldKeys[e.OrderKey] = true
	}
	isAway := result.IsOpen && !result.HasRun && !errors.Is(result.Err, countersign.ErrRefused)
	if isAway && r.wasAway {
		r.giveUp(ctx, result.Err)
	}
	r.wasAway = isAway
	return result
}

// giveUp settles all remaining messages with the error of an outage.
func (r *run) giveUp(ctx context.Context, err error) {
	for i := range r.entries {
		if e := &r.entries[i]; !e.isDone {
			r.settle(ctx, e, err)
		}
	}
}

func (r *run) settle(ctx context.Context, e *entry, err error) {
	e.isDone = true
	e.operation.begin(ctx, r.Telemetry, e.Message)
	e.operation.finish(err == nil && !e.hasRun, err)
	r.Settle(e.index, err)
}
