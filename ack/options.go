package ack

import (
	"context"
	"log/slog"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack/internal/receiver"
	"github.com/countersign/countersign/internal/logging"
	"github.com/countersign/countersign/internal/valid"
)

// Options are the options of a [Gate] and of [Once]. The zero value is useful. A service of package app changes some
// defaults: see [Gate.Run] and [Once].
type Options struct {
	ID          string        // the first part of the worker's id in the ledger; a gate adds a random part for each delivery. Once ignores it
	Concurrency int           // how many messages are handled at the same time: see [Message].OrderKey; 0 is DefaultConcurrency, or 1,000 for [OnceAll]
	StopTimeout time.Duration // how long handlers can finish after ctx has ended; 0 is DefaultStopTimeout

	// Logger gets no payload, and of a handler's error only what Contract.Redact allows: by default, its type. If it is nil,
	// warnings and errors go to [slog.Default].
	Logger *slog.Logger

	// ReconcileEvery is the time between two rounds of the reconciler: see [Gate.Reconcile]; 0 is DefaultReconcileEvery.
	ReconcileEvery time.Duration

	// KeepRefusals is how long pruning keeps the deliveries that Once has refused, and their dead letters; 0 is for ever. A gate
	// ignores it, and keeps them as long as its evidence.
	KeepRefusals time.Duration

	// PublishedNow lets retention forget the messages of Once that have no PublishedAt, as if each was published when
	// it was handled. A duplicate that comes after that is handled again. By default, their ids stay for ever. Set it
	// if a sender uses its ids again, or never repeats a message so late. Ids that were left before stay. A gate
	// ignores it.
	PublishedNow bool

	// MaxExtension is how long a delivery is extended for a slow handler of Once, or is held while the database is away; 0 is
	// DefaultMaxExtension. After that, the broker can give the message to somebody else. A delivery that may be the last one is held
	// for as long as the database is away. A gate takes its contract's lease or Cap if that is longer.
	MaxExtension time.Duration

	// AttemptLimit is how often the handler of Once may fail for a message; 0 is no limit. The message is then listed as
	// [Exhausted], and becomes a dead letter. The store counts the failures of all processes, but no outages, stops or crashes. With
	// a limit, the handler's context ends after MaxExtension, so that a handler that hangs fails too. A gate ignores it, and takes the
	// AttemptLimit of its contract. If the broker allows fewer deliveries, its limit wins, and Once logs a warning.
	AttemptLimit int

	// StoreErrorText stores the text of a handler's latest error with the body of its dead letter, after the contract's Redact. Only
	// operators who may see payloads can read it, and it is deleted with the letter. The ledger and the log still get only its type.
	//
	// With [Jobs] and [JobsOf], the text becomes part of the job's error, as with a worker, unless you have wrapped the [Delivery].
	StoreErrorText bool
}

// Defaults of [Options].
const (
	DefaultConcurrency    = 64
	DefaultStopTimeout    = 10 * time.Second
	DefaultReconcileEvery = time.Minute
	DefaultMaxExtension   = time.Hour
)

func (o Options) prepare() (Options, error) {
	if name := o.negativeField(); name != "" {
		return o, &countersign.MalformedError{Field: "option", Reason: "is negative: set ack.Options." + name + " to a positive value, or leave it out"}
	}
	if err := valid.RetentionPeriod("option KeepRefusals", o.KeepRefusals); err != nil {
		return o, err
	}
	if err := valid.Text("worker's id", o.ID, countersign.MaxIdentityBytes/2); err != nil {
		return o, err
	}
	if o.Concurrency == 0 {
		o.Concurrency = DefaultConcurrency
	}
	if o.StopTimeout == 0 {
		o.StopTimeout = DefaultStopTimeout
	}
	if o.ReconcileEvery == 0 {
		o.ReconcileEvery = DefaultReconcileEvery
	}
	if o.MaxExtension == 0 {
		o.MaxExtension = DefaultMaxExtension
	}
	if o.Logger == nil {
		o.Logger = slog.New(warnings{slog.Default().Handler()})
	}
	o.Logger = logging.Redacted(o.Logger)
	return o, nil
}

// negativeField returns the name of the first option that is negative, or "".
func (o Options) negativeField() string {
	switch {
	case o.Concurrency < 0:
		return "Concurrency"
	case o.StopTimeout < 0:
		return "StopTimeout"
	case o.ReconcileEvery < 0:
		return "ReconcileEvery"
	case o.KeepRefusals < 0:
		return "KeepRefusals"
	case o.MaxExtension < 0:
		return "MaxExtension"
	case o.AttemptLimit < 0:
		return "AttemptLimit"
	}
	return ""
}

// warnings is a handler that drops what is less than a warning.
type warnings struct{ slog.Handler }

func (w warnings) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn && w.Handler.Enabled(ctx, level)
}

func (w warnings) WithAttrs(attrs []slog.Attr) slog.Handler {
	return warnings{w.Handler.WithAttrs(attrs)}
}

func (w warnings) WithGroup(name string) slog.Handler { return warnings{w.Handler.WithGroup(name)} }

func (o Options) ofLoop(holdFor time.Duration, redact func(error) string) receiver.Options {
	return receiver.Options{Concurrency: o.Concurrency, StopTimeout: o.StopTimeout, HoldFor: holdFor, Logger: o.Logger, Redact: redact}
}
