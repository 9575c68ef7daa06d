package once

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"iter"
	"log/slog"
	"reflect"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/batch"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/internal/untyped"
)

// DoAll is [Do] for many messages, which share transactions. It returns one error for each message, which is what Do
// would return. There are no answers: each message stores that of a struct{}, and a duplicate's error is nil whatever
// its answer is, even an erased one.
//
// batch yields the new messages in their order: the context and the index of each. That context is the one that Do
// would pass. Use it to name the message's data subject, and to enqueue its jobs and send its outbox messages. What you
// record with the outer ctx belongs to no message, and a handler fails if it passes that to
// [countersign.SetDataSubject].
//
// A transaction has at most 1,000 messages with 4 MiB of bodies, so handle can be called several times. It is not
// called if no message is new.
//
// A bad message fails alone. If handle returns an error or a refusal, or returns before the end of its loop, DoAll
// rolls back. It then calls handle with fewer messages, until that one is alone and the result counts as in Do. So
// declare your sums inside handle. Later messages with the OrderKey of a failed one get an error that matches
// [countersign.ErrRetryable]. If the database is away, all remaining messages get its error. A panic ends the call, and
// the transactions before it stay committed.
//
// Update rows that several messages share in sorted order, or two batches can deadlock.
//
// A batch does not lock its messages. So a concurrent [Do] or [In] for one of them can run its handler too, although
// only one of the two commits. If that handler meets the batch's rows, for example at a unique key, it fails, and its
// message must be delivered again.
//
// If T is a type of yours, even one that embeds the Tx of a backend, it may override the methods of [Tx]. Each message
// then gets a transaction of its own, and the call logs a warning to [slog.Default].
//
// On a sharded MongoDB, a batch needs all shards.
func DoAll[T Tx](ctx context.Context, db Database[T], messages []Message, handle func(ctx context.Context, tx T, batch iter.Seq2[context.Context, int]) error) []error {
	var h batchHandler
	if handle != nil {
		h = func(ctx context.Context, tx any, batch iter.Seq2[context.Context, int]) error {
			return handle(ctx, tx.(T), batch)
		}
	}
	return doAll(ctx, untyped.Widen[Tx, T](db), db, messages, h)
}

// A batchHandler is the function that the user passes to [DoAll], without its type parameter.
type batchHandler func(ctx context.Context, tx any, batch iter.Seq2[context.Context, int]) error

// doAll implements [DoAll] without type parameters, as [do] implements Do. Package batch has the algorithm.
func doAll(ctx context.Context, db Database[Tx], store any, messages []Message, handle batchHandler) []error {
	errs := make([]error, len(messages))
	if err := cmp.Or(checkArguments(ctx != nil, db != nil, handle != nil), port.CheckTelemetry(store)); err != nil {
		for i := range errs {
			errs[i] = err
		}
		return errs
	}
	all := make([]batch.Message, len(messages))
	for i, m := range messages {
		all[i] = batch.Message{Identity: batch.Identity{Key: batch.Key(m.key())}, OrderKey: m.OrderKey, Size: len(m.Body)}
	}
	batch.Call{
		DB:          untyped.Widen[any, Tx](db),
		Telemetry:   telemetry.Of(store),
		Handle:      handle,
		Settle:      func(i int, err error) { errs[i] = err },
		OnWrappedTx: func(tx reflect.Type) { batch.WarnOfWrappedTx(ctx, slog.Default(), tx) },
		HandleAlone: func(i int, t countersign.Telemetry) batch.Result {
			result := doAlone(ctx, db, t, messages, i, handle)
			errs[i] = result.Err
			return result
		},
	}.Run(ctx, all)
	return errs
}

// doAlone handles messages[i] as [Do] does.
func doAlone(
	ctx context.Context, db Database[Tx], t countersign.Telemetry, messages []Message, i int, handle batchHandler,
) (result batch.Result) {
	handleOne := func(own context.Context, tx Tx) (any, error) {
		result.HasRun = true
		return &struct{}{}, batch.CallWithOne(ctx, own, i, func(ctx context.Context, one iter.Seq2[context.Context, int]) error {
			return handle(ctx, tx, one)
		})
	}
	result.Err = do(ctx, db, observedBy{t}, messages[i], handleOne, new(json.RawMessage))
	if _, isErased := errors.AsType[*UnreadableAnswerError](result.Err); isErased { // any other answer fits a RawMessage
		result.Err = nil
	}
	result.IsOpen = !AckSafe(result.Err) && !IsDeadLetter(result.Err)
	return result
}

// observedBy stands for the user's database where [do] asks for its telemetry.
type observedBy struct{ t countersign.Telemetry }

func (o observedBy) Telemetry() countersign.Telemetry { return o.t }
