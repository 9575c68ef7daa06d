package batch

import (
	"context"
	"iter"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/telemetry"
)

// # The context of a message
//
// A message's context has what once.Do would pass: the transaction, the message as the cause, its origin, its span, and
// a slot for its data subject. Each run of the handler derives it anew from the context of its transaction.
//
// Only the span can't be made anew, because a message is one operation however often its handler runs. So an
// [operation] keeps the values that the user's telemetry has added at its beginning, and lays them over each later
// context.

// describeIn adds the message's cause and origin to ctx.
func (m *Message) describeIn(ctx context.Context) context.Context {
	ctx = countersign.WithCause(ctx, countersign.NewSubject(countersign.MessageSubject, m.Handler, m.ID))
	if m.AddOrigin != nil {
		ctx = m.AddOrigin(ctx)
	}
	return ctx
}

// CallWithOne calls the handler of a batch for a message that once.Do handles alone. own is the context that Do has
// passed, and ofCall that of [Call.Run].
//
// As in a larger batch, the context outside the loop has neither the message as its cause nor its data subject and
// tenant. Otherwise a handler could pass its tests with single messages, and store other records in production.
func CallWithOne[M any](
	ofCall, own context.Context, m M, handle func(context.Context, iter.Seq2[context.Context, M]) error,
) error {
	shared := countersign.WithCause(own, countersign.CauseOf(ofCall))
	shared = context.WithValue(shared, datasubject.Key, ofCall.Value(datasubject.Key)) //nolint:staticcheck // see Key
	return callShared(shared, func(ctx context.Context) error {
		return handle(ctx, func(yield func(context.Context, M) bool) { yield(own, m) })
	})
}

var errSharedSubject = &countersign.MalformedError{
	Field:  "context of SetDataSubject",
	Reason: "belongs to no message of the batch: use the one that the loop yields, or WithDataSubject after the loop",
}

// callShared calls a handler with the context that belongs to no message. It fails if the handler names a data subject
// with that context, because an erasure would then miss the records of that person.
func callShared(ctx context.Context, handle func(context.Context) error) error {
	shared := datasubject.ForHandler(ctx)
	err := handle(shared)
	if err == nil && datasubject.Of(shared) != datasubject.Of(ctx) {
		return errSharedSubject
	}
	return err
}

// An operation is a message's operation for telemetry. The zero value has not begun.
type operation struct {
	values context.Context // has only the values that the telemetry has added
	end    func(isDuplicate bool, err error)
}

// begin does nothing if t is nil, or if the operation has begun.
func (o *operation) begin(ctx context.Context, t countersign.Telemetry, m *Message) {
	if t == nil || o.end != nil {
		return
	}
	parent := &detachable{Context: m.describeIn(ctx)}
	o.values, o.end = telemetry.Begin(parent, t, countersign.Operation{Name: countersign.HandleMessage, Kind: m.Handler, ID: m.ID})
	parent.isDetached.Store(true)
}

// addTo returns a child of ctx that is inside the operation.
func (o *operation) addTo(ctx context.Context) context.Context {
	if o.end == nil {
		return ctx
	}
	return overlay{Context: ctx, values: o.values}
}

// finish ends the operation, if it has begun.
func (o *operation) finish(isDuplicate bool, err error) {
	if end := o.end; end != nil {
		*o = operation{}
		end(isDuplicate, err)
	}
}

// handOver returns the telemetry with which once.Do continues the operation, instead of beginning a second one.
func (o *operation) handOver(t countersign.Telemetry) countersign.Telemetry {
	if o.end == nil {
		return t
	}
	c := &continuation{Telemetry: t, begun: *o}
	*o = operation{}
	return c
}

// A continuation is a telemetry whose first Begin returns an operation that has begun already.
type continuation struct {
	countersign.Telemetry
	begun operation
}

// Begin implements [countersign.Telemetry].
func (c *continuation) Begin(ctx context.Context, op countersign.Operation) (context.Context, func(countersign.Result)) {
	begun := c.begun
	if begun.end == nil {
		return c.Telemetry.Begin(ctx, op)
	}
	c.begun = operation{}
	return begun.addTo(ctx), func(r countersign.Result) { begun.finish(r.Duplicate, r.Err) }
}

// A detachable is a context that can stop showing the values of its parent. Its children then have only their own.
type detachable struct {
	context.Context
	isDetached atomic.Bool
}

// Value implements [context.Context].
func (d *detachable) Value(key any) any {
	if d.isDetached.Load() {
		return nil
	}
	return d.Context.Value(key)
}

// An overlay is a context with further values, which hide those of its parent.
type overlay struct {
	context.Context
	values context.Context
}

// Value implements [context.Context].
func (o overlay) Value(key any) any {
	if value := o.values.Value(key); value != nil {
		return value
	}
	return o.Context.Value(key)
}
