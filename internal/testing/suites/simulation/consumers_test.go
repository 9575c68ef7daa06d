package simulation

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
)

// A consumer is one way to handle the broker's messages. Each has its own queue.
type consumer struct {
	name  string
	shape ack.EffectShape // empty if it uses no gate

	commitsLocally bool // its contract has CommitLocally
}

var (
	onceConsumer    = &consumer{name: "once"}
	inboxConsumer   = &consumer{name: "inbox"}
	atomicConsumer  = &consumer{name: "atomic", shape: ack.LocalAtomic}
	outboxConsumer  = &consumer{name: "outbox", shape: ack.LocalWithOutbox}
	handoffConsumer = &consumer{name: "handoff", shape: ack.LocalWithOutbox, commitsLocally: true}
	repeatConsumer  = &consumer{name: "repeat", shape: ack.ExternalWithKey, commitsLocally: true}
	lookupConsumer  = &consumer{name: "lookup", shape: ack.ExternalWithKey, commitsLocally: true}
	searchConsumer  = &consumer{name: "search", shape: ack.ExternalWithKey, commitsLocally: true}
	reviewConsumer  = &consumer{name: "review", shape: ack.ExternalWithoutLookup, commitsLocally: true}
	renderConsumer  = &consumer{name: "render", shape: ack.Reproducible}

	consumers = []*consumer{
		onceConsumer, inboxConsumer, atomicConsumer, outboxConsumer, handoffConsumer,
		repeatConsumer, lookupConsumer, reviewConsumer, renderConsumer, searchConsumer,
	}
)

var (
	errHandler = errors.New("the handler fails")
	silent     = slog.New(slog.DiscardHandler)
)

// consume runs a consumer until its process ends.
func (w *world) consume(ctx context.Context, p *process, c *consumer) error {
	source := subscription{broker: w.broker, consumer: c, process: p}
	options := ack.Options{ID: p.name, Concurrency: 4, StopTimeout: time.Millisecond, ReconcileEvery: pause, Logger: silent}
	switch c {
	case onceConsumer:
		if w.handlesBatches() {
			return ack.OnceAll(ctx, source, p, c.name, w.placeOrders, options)
		}
		return ack.Once(ctx, source, p, c.name, w.placeOrder, options)
	case inboxConsumer:
		return w.consumeWithHost(ctx, p, source)
	}
	gate, err := ack.NewGate(p, w.contractOf(p, c), options)
	if err != nil {
		return err
	}
	return gate.Run(ctx, source, w.handlerOf(p, c))
}

func (w *world) contractOf(p *process, c *consumer) ack.Contract {
	contract := ack.Contract{
		Version: uint32(w.horizon / day), OperationScope: c.name, Effect: c.shape, Confirms: true,
		RequiredEffect: "the order is charged once", EvidenceSource: "the books", Reviewer: "the operator",
		Lease:     ack.LeasePolicy{Length: lease},
		Retry:     ack.RetryPolicy{AttemptLimit: 4, First: lease / 8, Longest: lease},
		Retention: ack.Retention{Redelivery: w.horizon, Evidence: w.horizon, ProviderWindow: providerWindow, AcceptGap: true},
	}
	switch c {
	case outboxConsumer:
		contract.Lookup = ack.LookUpEffect(p)
	case handoffConsumer:
		contract.HandoffIsComplete = true
		contract.AcknowledgeOnHandoff = true
	case repeatConsumer:
		contract.Retry.RepeatLost = true
	case lookupConsumer:
		contract.Lookup = w.provider.lookUp
	case searchConsumer:
		contract.Retry.RepeatLost = true
		contract.Retry.AttemptLimit = 2 // so that the operator has records to reopen
		contract.Lookup = w.provider.search
	case renderConsumer:
		contract.OutputVersion = func(ack.Message) (uint64, error) { return 1, nil }
		contract.MaxInputAge = w.horizon
	}
	if c.commitsLocally {
		contract.CommitLocally = func(ctx context.Context, r ack.Record) (string, error) {
			return "row", p.InTx(ctx, func(_ context.Context, tx *userTx) error {
				tx.write(func() { w.orderOfRecord(r.Key).isMarkedPaid.Store(true) })
				return nil
			})
		}
	}
	return contract
}

func (w *world) handlerOf(p *process, c *consumer) ack.Handler {
	if c.shape == ack.LocalAtomic || c.shape == ack.LocalWithOutbox {
		return ack.Atomic(p, w.debit)
	}
	return func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
		return w.provider.call(ctx, p, a)
	}
}

// placeOrder is the README's job: a row and a follow-up job.
func (w *world) placeOrder(ctx context.Context, tx *userTx, m ack.Message) (string, error) {
	o := w.orders[m.Key]
	tx.write(func() { w.countEffect(o) })
	_, err := occurrence.NewClient(tx, jobs).Record(ctx, occurrence.Record{Trigger: "handle", IdempotencyID: o.key, Payload: o.jobPayload()})
	if err == nil && w.goesWrong(o.key, 4) {
		// An error of a nested call says nothing about this message.
		err = fmt.Errorf("%w: %w", errHandler, &countersign.RetentionGapError{})
	}
	return o.key, err
}

func (w *world) handlesBatches() bool { return w.seed%(5*serviceEvery) == 0 }

func (w *world) placeOrders(_ context.Context, tx *userTx, batch iter.Seq2[context.Context, ack.Message]) error {
	for ctx, m := range batch {
		if _, err := w.placeOrder(ctx, tx, m); err != nil {
			return err
		}
	}
	return nil
}

// debit writes a row. With an outbox, it also commits an effect of the order's own owner.
func (w *world) debit(ctx context.Context, tx *userTx, a *ack.Attempt) (ack.Evidence, error) {
	o := w.orders[a.Key]
	tx.write(func() { w.countEffect(o) })
	if w.goesWrong(o.key, 5) {
		return ack.Evidence{}, errHandler
	}
	if o.consumer.shape == ack.LocalAtomic {
		return ack.Evidence{ID: "row"}, nil
	}
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: a.Payload}
	_, err := tx.CommitOwner(ctx, durable.Commit{
		Owner: o.key, Create: true, Inbox: durable.Inbox{ID: o.key},
		State: durable.Append(payload), Effects: []durable.Intent{{ID: "tell", Payload: payload}},
	})
	return ack.Evidence{Handoff: ack.EffectID(o.key, "tell")}, err
}

// consumeWithHost is a user's own loop around a host. Each order has its own owner, whose
// position counts the effects.
func (w *world) consumeWithHost(ctx context.Context, p *process, source ack.Source) error {
	host := durable.NewHost(p, machine, nil)
	for {
		d, err := source.Receive(ctx)
		if err != nil {
			return err
		}
		m := d.Message()
		grant, err := host.Acquire(ctx, m.Key)
		if err != nil {
			continue
		}
		committed, err := host.Handle(ctx, grant, durable.Inbox{ID: m.Key, Fingerprint: m.Payload, PublishedAt: m.PublishedAt}, 0)
		if _, isGap := errors.AsType[*countersign.RetentionGapError](err); isGap {
			_ = d.Reject(ctx, "too old")
		}
		if err != nil {
			continue
		}
		w.orders[m.Key].effects.Store(1)
		if committed.Through != 1 {
			w.fail("order %s was charged twice: its owner is at position %d", m.Key, committed.Through)
		}
		_, _ = d.Ack(ctx)
	}
}
