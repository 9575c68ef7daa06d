package snippets_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/testing/harness/recipe"
)

// A keyedProvider charges once for each idempotency key.
type keyedProvider struct{ books *recipe.Books }

func (p keyedProvider) Charge(ctx context.Context, payload []byte, key string) (providerCharge, error) {
	p.books.AddOnce("charged "+string(payload), key)
	return p.Find(ctx, key)
}

func (p keyedProvider) Find(_ context.Context, key string) (providerCharge, error) {
	entry, _ := p.books.Find(key)
	return providerCharge{ID: entry}, nil
}

// A singleDelivery is a source that delivers one message, and then is closed.
type singleDelivery struct {
	message     ack.Message
	isDelivered bool
	isSettled   bool
}

func (d *singleDelivery) Receive(context.Context) (ack.Delivery, error) {
	if d.isDelivered {
		return nil, countersign.ErrClosed
	}
	d.isDelivered = true
	return d, nil
}

func (d *singleDelivery) Confirms() bool                                    { return true }
func (d *singleDelivery) Message() ack.Message                              { return d.message }
func (d *singleDelivery) Extend(context.Context) error                      { return nil }
func (d *singleDelivery) Nack(context.Context, string, time.Duration) error { return nil }

func (d *singleDelivery) Ack(context.Context) (bool, error) {
	d.isSettled = true
	return true, nil
}

func (d *singleDelivery) Reject(context.Context, string) error {
	d.isSettled = true
	return nil
}

// A singleRunner takes the runner that a snippet adds to its service.
type singleRunner struct{ run func(context.Context) error }

func (r *singleRunner) Add(run func(context.Context) error) { r.run = run }

func chargeMessage(order string) recipe.Message {
	return func(ctx context.Context, p *recipe.Process, sentAt time.Time) error {
		source := &singleDelivery{message: ack.Message{ID: order, Key: order, Payload: []byte(order), PublishedAt: sentAt}}
		var gate singleRunner
		if err := addPaymentGate(&gate, p.DB, source, keyedProvider{p.Books}); err != nil {
			return err
		}
		if err := gate.run(ctx); !source.isSettled {
			return errors.Join(retryIfTold("retry"), err, resolveAbsentCharges(ctx, p))
		}
		return nil
	}
}

// resolveAbsentCharges is the operator of gates.md. The snippet's look-up never says that a charge is absent.
func resolveAbsentCharges(ctx context.Context, p *recipe.Process) error {
	inDoubt, err := p.DB.ListEvidence(ctx, ack.ListEvidence{State: ack.EffectIndeterminate})
	if err != nil {
		return err
	}
	for _, record := range inDoubt.Records {
		if _, found := p.Books.Find(record.ProviderKey); found {
			continue
		}
		if _, err := ack.Resolve(ctx, p.DB, ack.Resolution{Record: record, Operator: "ann", Absent: true}); err != nil {
			return err
		}
	}
	return nil
}

// The second message comes when the evidence of the first has expired.
func TestRecipeGate(t *testing.T) {
	recipe.Recipe{
		Steps: []recipe.Step{recipe.At(0, chargeMessage("a")), recipe.At(40*recipe.Day, chargeMessage("b"))},
		Want:  []string{"charged a", "charged b"},
	}.Check(t)
}
