package brokerrun

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A consumerKind says what consumes a source in the table of the ways back, and how it fails.
type consumerKind string

const (
	gateInDoubt     consumerKind = "gate in doubt"      // its bank charges, but answers neither calls nor look-ups
	gateThatGivesUp consumerKind = "gate that gives up" // its bank refuses the call, so an operator reopens the record
	onceConsumer    consumerKind = "Once"               // its handler returns an error
)

// tableHandler is the name of the handler, and the scope of the contract.
const tableHandler = "orders"

var errOutage = errors.New("the outage of the test")

// A tableConsumer is a service with a database of its own. It keeps its books outside that database.
type tableConsumer struct {
	t       *testing.T
	kind    consumerKind
	rejects bool // it makes a dead letter of a message that fails, instead of leaving that to the broker
	db      *memory.Store
	log     pulltest.Log

	isFailing atomic.Bool
	effects   atomic.Int64
	charges   sync.Map // the idempotency keys that the bank has seen

	acks, nacks, rejections atomic.Int64
	key                     atomic.Value // of the latest message that it has rejected
}

func newTableConsumer(t *testing.T, kind consumerKind, rejects bool) *tableConsumer {
	return &tableConsumer{t: t, kind: kind, rejects: rejects, db: memory.New()}
}

// consume handles a source until stop is called, or the test ends.
func (c *tableConsumer) consume(source ack.Source) (stop func()) {
	watched := watchedSource{fullSource: source.(fullSource), consumer: c}
	ctx, cancel := context.WithCancel(c.t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.ErrorIs(c.t, c.run(ctx, watched), context.Canceled) })
	stop = func() {
		cancel()
		running.Wait()
	}
	c.t.Cleanup(stop)
	return stop
}

func (c *tableConsumer) run(ctx context.Context, source ack.Source) error {
	options := ack.Options{Logger: c.log.Logger()}
	if c.kind == onceConsumer {
		if c.rejects {
			options.AttemptLimit = 1
		}
		return ack.Once(ctx, source, c.db, tableHandler, c.ship, options)
	}
	contract := ack.Contract{
		Version: 1, OperationScope: tableHandler, RequiredEffect: "one charge", EvidenceSource: "the bank",
		Effect: ack.ExternalWithKey, Lookup: c.findCharge, Confirms: source.Confirms(),
		Retry:     ack.RetryPolicy{AttemptLimit: 100},
		Retention: ack.Retention{Redelivery: 7 * 24 * time.Hour, Evidence: 30 * 24 * time.Hour},
	}
	if c.kind == gateThatGivesUp {
		contract.Retry.AttemptLimit = 1
	}
	gate, err := ack.NewGate(c.db, contract, options)
	if err != nil {
		return err
	}
	return gate.Run(ctx, source, c.charge)
}

func (c *tableConsumer) ship(context.Context, *memory.Tx, ack.Message) (struct{}, error) {
	if c.isFailing.Load() {
		return struct{}{}, errOutage
	}
	c.effects.Add(1)
	return struct{}{}, nil
}

func (c *tableConsumer) charge(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
	isFailing := c.isFailing.Load()
	if isFailing && c.kind == gateThatGivesUp {
		return ack.Evidence{}, ack.NotDone(errOutage)
	}
	if _, isKnown := c.charges.LoadOrStore(a.ProviderKey, true); !isKnown {
		c.effects.Add(1)
	}
	if isFailing {
		return ack.Evidence{}, errOutage
	}
	return ack.Evidence{ID: a.ProviderKey}, nil
}

func (c *tableConsumer) findCharge(_ context.Context, r ack.Record) (ack.Finding, error) {
	if _, isKnown := c.charges.Load(r.ProviderKey); !isKnown || c.isFailing.Load() {
		return ack.Finding{}, errOutage
	}
	return ack.Finding{Evidence: r.ProviderKey}, nil
}

// repair ends the outage. It can also reopen the record that a gate has given up, which a replay does by itself.
func (c *tableConsumer) repair(needsReopening bool) {
	c.isFailing.Store(false)
	if c.kind != gateThatGivesUp || !needsReopening {
		return
	}
	c.await("the reopened record", func() bool { // the gate can still be writing the record
		record, err := c.db.GetEvidence(c.t.Context(), c.recordKey())
		require.NoError(c.t, err)
		_, err = ack.Resolve(c.t.Context(), c.db, ack.Resolution{Record: record, Operator: "on-call", Reason: "repaired", Reopen: true})
		return err == nil
	})
}

// recordKey returns the key of the rejected message's record.
func (c *tableConsumer) recordKey() string { return tableHandler + ":" + c.key.Load().(string) }

func (c *tableConsumer) subject() countersign.Subject {
	return countersign.NewSubject(countersign.DeliverySubject, c.recordKey())
}

func (c *tableConsumer) isLetterHandled() bool {
	letters, err := ops.ReadDeadLetters(c.t.Context(), c.db, c.subject())
	require.NoError(c.t, err)
	return len(letters) == 0 || !letters[0].HandledAt.IsZero()
}

func (c *tableConsumer) replay() {
	_, err := ops.Do(c.t.Context(), c.db, ops.Decision{Action: ops.Replay, Subject: c.subject(), Operator: "on-call", Reason: "repaired"})
	require.NoError(c.t, err)
}

// await also ends if the test has failed, as it does when a consumer ends by itself.
func (c *tableConsumer) await(what string, condition func() bool) {
	c.t.Helper()
	pulltest.Await(c.t, what, func() bool { return c.t.Failed() || condition() })
	if c.t.Failed() {
		c.t.FailNow()
	}
}

func (c *tableConsumer) awaitAcks(count int64) {
	c.t.Helper()
	c.await("an acknowledgment", func() bool { return c.acks.Load() >= count })
}

// A fullSource has the optional methods that the sources of all brokers have.
type fullSource interface {
	ack.Source
	ack.BufferedSource
	ack.LimitedSource
	ack.ReplaySource
}

// A watchedSource counts the answers of its consumer.
type watchedSource struct {
	fullSource
	consumer *tableConsumer
}

func (s watchedSource) Receive(ctx context.Context) (ack.Delivery, error) {
	d, err := s.fullSource.Receive(ctx)
	if err != nil {
		return nil, err
	}
	c := s.consumer
	m := d.Message()
	// A gate rejects a message in doubt only when the broker is about to delete it, and no test can wait for that.
	if c.kind == gateInDoubt && c.rejects && c.isFailing.Load() {
		m.ExpiresAt = time.Now().Add(time.Second)
	}
	return &watchedDelivery{Delivery: d, message: m, consumer: c}, nil
}

type watchedDelivery struct {
	ack.Delivery
	message  ack.Message
	consumer *tableConsumer
}

func (d *watchedDelivery) Message() ack.Message { return d.message }

func (d *watchedDelivery) Envelope() ack.Envelope {
	return d.Delivery.(ack.EnvelopeDelivery).Envelope()
}

func (d *watchedDelivery) Ack(ctx context.Context) (bool, error) {
	isConfirmed, err := d.Delivery.Ack(ctx)
	if err == nil {
		d.consumer.acks.Add(1)
	}
	return isConfirmed, err
}

func (d *watchedDelivery) Nack(ctx context.Context, reason string, delay time.Duration) error {
	defer d.consumer.nacks.Add(1)
	return d.Delivery.Nack(ctx, reason, delay)
}

func (d *watchedDelivery) Reject(ctx context.Context, reason string) error {
	c := d.consumer
	assert.True(c.t, c.isFailing.Load(), "a healthy consumer has rejected a message: %s", reason)
	err := d.Delivery.Reject(ctx, reason)
	if err == nil {
		c.key.Store(cmp.Or(d.message.Key, "?"+d.message.ID))
		c.rejections.Add(1)
	}
	return err
}
