package relay

import (
	"context"
	"log/slog"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/runner"
)

// Defaults of [Options].
const (
	DefaultConcurrency   = 100
	DefaultTxConcurrency = 4 // of [NewTx]: more transactions would only wait for each other
	DefaultTimeout       = 30 * time.Second
	DefaultStopTimeout   = 10 * time.Second
	shortestLease        = 100 * time.Millisecond
)

// Options are the options of a [Relay]. The zero value is useful.
type Options struct {
	ID string // the first part of the relay's name in logs and in the store; each Run adds a random suffix

	// Kinds are the kinds of effects that this relay publishes, "" for those without a kind. Nil is all of them.
	// The effects of an owner are published in order also if several relays share its kinds. So each kind needs a
	// relay: an owner's effects wait for the relay that publishes the kind of the first one.
	Kinds []string

	Concurrency  int           // for how many owners it publishes at the same time, at most; 0 is DefaultConcurrency
	AttemptLimit int           // after how many attempts an effect is parked, but never a [Message]; with 0, failures park nothing
	Lease        time.Duration // how long others wait before they take over from a relay that is gone; 0 is DefaultLease
	Timeout      time.Duration // cancels Publish, which is abandoned 10 seconds later; 0 is DefaultTimeout
	StopTimeout  time.Duration // how long Publish can go on when the relay stops; 0 is DefaultStopTimeout

	// Lookup asks the receiver whether an effect was published before. It is called for each [Publication] that is
	// Repeated. If it returns [durable.Applied] or [durable.Rejected], that is the outcome, and the effect is not
	// published again. If it returns "", it is published. It is optional.
	Lookup func(ctx context.Context, p Publication) (durable.Outcome, error)

	Logger *slog.Logger // for failed attempts and errors of the database; nil is [slog.Default]
}

// A Relay publishes messages, and the effects of owners.
type Relay struct {
	store   Store
	o       Options
	publish func(t *task) // publishes what a task has, and settles it
	err     error

	drainer
}

// New returns a relay. s is a backend. If anything is malformed, [Relay.Run] returns the error.
func New(s Store, p Publisher, o Options) *Relay {
	r := &Relay{store: s, o: o, publish: func(t *task) { t.publishAll(p.Publish) }}
	r.drainer = runner.NewDrainer(r.drain)
	if p == nil {
		r.err = &countersign.MalformedError{Field: "publisher", Reason: "is nil"}
	}
	if f, ok := p.(PublisherFunc); ok && f == nil {
		r.err = &countersign.MalformedError{Field: "publisher", Reason: "is nil"}
	}
	return r
}
