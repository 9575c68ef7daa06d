package ack

import (
	"cmp"
	"context"
	"crypto/rand"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack/internal/keys"
	"github.com/countersign/countersign/ack/internal/letters"
	"github.com/countersign/countersign/ack/internal/receiver"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
)

// A consumer is what a [Gate] and [Once] share. It implements [receiver.Consumer], and package receiver has its loop.
type consumer struct {
	options   receiver.Options
	handle    func(ctx context.Context, d *delivery) // makes one try
	recorder  recorder
	subjectOf func(m Message) countersign.Subject // for the log

	letters           letters.Store
	hasOwnDeadLetters bool // a gate's contract keeps rejected messages
}

func (c *consumer) run(ctx context.Context, s Source) error {
	return receiver.Run[Message, Delivery](runner.InBackground(ctx), s, c, c.options)
}

// needsTurn reports whether the consumer keeps the order of the message.
func (m Message) needsTurn() bool { return m.OrderKey != "" && !m.OrderedBySource }

func (c *consumer) Describe(original Delivery, m Message) receiver.Message {
	d := newDelivery(original, m)
	described := receiver.Message{
		Key: m.Key, Size: len(m.Payload), ReceiveCount: m.ReceiveCount, IsLast: m.LastDelivery,
		PublishedAt: m.PublishedAt, Deadline: m.Deadline, ExpiresAt: m.ExpiresAt,
		IsKeptByBroker: m.Keeper.isBroker(), NeedsCopy: m.Keeper.allowsBody() && d.canVanish(),
	}
	if m.needsTurn() {
		described.OrderKey = m.OrderKey
	}
	if d.isJob() { // its deadline is by the store's clock
		described.AckWait = occurrence.DefaultLease
		described.IsJob = true
	}
	return described
}

func (c *consumer) Handle(ctx context.Context, d Delivery) {
	c.handle(ctx, newDelivery(d, d.Message()))
}

func (c *consumer) NewHandler(d Delivery, m Message) receiver.Handler {
	if m.needsTurn() && m.ReceiveCount > 1 { // the consumer before may have left a copy
		c.recorder.sweepCopies()
	}
	return newHeldDelivery(c, d, m)
}

// newRefusal returns the request that lists a delivery as refused, and changes no record.
func newRefusal(scope string, m Message, why Refusal, reason string) AdmitDelivery {
	return AdmitDelivery{
		Request: rand.Text(), Key: keys.Refusal(scope, m.Key, m.ID), Delivery: keys.Identity(m.ID), KindSum: m.kindSum(),
		Malformed: reason, Refusal: why,
	}
}

// report lists the process of a consumer for operators, and also the job kinds that it takes from a source of [Jobs]: see [runner.Report].
func report(ctx context.Context, db any, kind registry.DutyKind, name string, s Source) (leave func()) {
	leaveAsConsumer := runner.Report(ctx, db, registry.Duty{Kind: kind, Names: []string{name}}, "")
	j, takesJobs := s.(*jobs)
	if !takesJobs {
		return leaveAsConsumer
	}
	scope := cmp.Or(j.claim.Scope, countersign.DefaultScope())
	duty := registry.Duty{Kind: registry.JobDuty, Scope: scope, Names: j.claim.Triggers, All: len(j.claim.Triggers) == 0}
	leaveAsWorker := runner.Report(ctx, j.queue, duty, j.claim.Worker)
	return func() {
		leaveAsWorker()
		leaveAsConsumer()
	}
}

// A message without a key can't be handled, but a later deployment may find one. So it becomes a dead letter, and its
// replay asks the source again: see [Envelope].NeedsKey. A wrong Key option affects all messages. If nobody kept them,
// it would drain the queue, so the consumer ends instead.

const reasonNoKey = "it has no key: let the source's option Key find one, and then replay it"

// Check implements [receiver.Consumer]. It refuses a message without a key that nobody would keep as a dead letter.
func (c *consumer) Check(ctx context.Context, m Message) error {
	if m.Key != "" || c.hasOwnDeadLetters {
		return nil
	}
	var remedy string
	switch {
	case m.Keeper == KeptByNobody:
		remedy = "turn DropRejected off"
	case m.Keeper == KeptByStore && c.letters.IsUnsupported(ctx):
		remedy = "use a database that keeps dead letters"
	default:
		return nil
	}
	return &countersign.MalformedError{
		Field: "message's key",
		Reason: "is empty, and nobody would keep the message, so it stays at its broker: " +
			"let the source's option Key find a key in every message, or " + remedy,
	}
}
