package snippets_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var chargeOrder = occurrence.Define[Invoice]("charge", occurrence.JobOptions{Concurrency: 8})

func newJobSource(db store.Backend) ack.Source {
	source := ack.JobsOf(db, countersign.DefaultScope(), chargeOrder)
	return source
}

// newChargeSource returns a source with one message.
func newChargeSource(t *testing.T, db store.Backend) ack.Source {
	t.Helper()
	_, err := chargeOrder.Record(t.Context(), db, Invoice{Order: "order-42", Cents: 1999}, nil)
	require.NoError(t, err)
	return newJobSource(db)
}

// A fakeProvider remembers the idempotency keys of its charges.
type fakeProvider struct {
	failure error
	keys    []string
}

func (p *fakeProvider) Charge(_ context.Context, _ []byte, key string) (providerCharge, error) {
	p.keys = append(p.keys, key)
	return providerCharge{ID: "ch_1"}, p.failure
}

// Find is the look-up of a provider that can't tell yet.
func (p *fakeProvider) Find(context.Context, string) (providerCharge, error) {
	return providerCharge{}, nil
}

// A paymentProvider is your own client for the provider's API. Both calls take an idempotency key.
type paymentProvider interface {
	Charge(ctx context.Context, payload []byte, key string) (providerCharge, error)
	Find(ctx context.Context, key string) (providerCharge, error) // without an ID if it finds no charge
}

type providerCharge struct{ ID string }

// A runnerList is the part of an [app.Service] that takes runners.
type runnerList interface {
	Add(run func(context.Context) error)
}

func addPaymentGate(service runnerList, db store.Backend, source ack.Source, provider paymentProvider) error {
	findCharge := func(ctx context.Context, r ack.Record) (ack.Finding, error) {
		charge, err := provider.Find(ctx, r.ProviderKey)
		return ack.Finding{Evidence: charge.ID}, err // without an id, the gate asks again later
	}
	gate, err := ack.NewGate(db, ack.Contract{
		Version:        1,
		OperationScope: "shop/payments",
		RequiredEffect: "the customer is charged once",
		Effect:         ack.ExternalWithKey,
		EvidenceSource: "charges of the payment provider",
		Lookup:         findCharge,        // asks the provider what became of a charge
		Confirms:       source.Confirms(), // whether the broker confirms acknowledgments
		Retry:          ack.RetryPolicy{AttemptLimit: 10},
		Retention:      ack.Retention{Redelivery: 7 * 24 * time.Hour, Evidence: 30 * 24 * time.Hour},
	}, ack.Options{StoreErrorText: true})
	if err != nil {
		return err // names everything that is wrong with the contract
	}
	chargeCustomer := func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
		charge, err := provider.Charge(ctx, a.Payload, a.ProviderKey) // the idempotency key
		return ack.Evidence{ID: charge.ID}, err
	}
	service.Add(func(ctx context.Context) error { return gate.Run(ctx, source, chargeCustomer) })
	return nil
}

// chargeOneOrder runs the gate for a minute of synctest's clock. The store's clock stands still, so there is one delivery.
func chargeOneOrder(t *testing.T, provider *fakeProvider) *memory.Store {
	db := countersigntest.Memory(t).Open()
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	service := app.New(db, app.Options{})
	require.NoError(t, addPaymentGate(service, db, newChargeSource(t, db), provider))
	require.NoError(t, service.Run(ctx))
	return db
}

func TestAcknowledgmentGate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		provider := &fakeProvider{}
		db := chargeOneOrder(t, provider)
		require.Len(t, provider.keys, 1)
		assert.NotEmpty(t, provider.keys[0])
		assert.Equal(t, occurrence.Completed, countersigntest.Jobs[Invoice](t, db, "charge", 1)[0].State)
	})
}

func TestAcknowledgmentOperator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		db := chargeOneOrder(t, &fakeProvider{failure: errors.New("timeout")})

		uncertain, err := db.ListEvidence(ctx, ack.ListEvidence{State: ack.EffectIndeterminate}) // in doubt
		require.NoError(t, err)
		failed, err := db.ListEvidence(ctx, ack.ListEvidence{State: ack.TerminalFailure}) // given up
		require.NoError(t, err)
		confirmed, err := db.ListEvidence(ctx, ack.ListEvidence{State: ack.EffectConfirmed}) // to be acknowledged at the next delivery
		require.NoError(t, err)
		refused, err := db.ListRefusedDeliveries(ctx, ack.ListRefusedDeliveries{}) // malformed, too late, out of deliveries, or with the key of another message
		require.NoError(t, err)
		overdue, err := db.ListEvidence(ctx, ack.ListEvidence{Overdue: true}) // unfinished, and not delivered for longer than Retention.Evidence
		require.NoError(t, err)

		_, err = ack.Resolve(ctx, db, ack.Resolution{Record: uncertain.Records[0], Operator: "ann", Reason: "seen in the provider's list", Evidence: "ch_1"})
		require.NoError(t, err)
		n, err := db.PruneEvidence(ctx, 1000) // deletes old records, as retention.Run does
		require.NoError(t, err)

		assert.Len(t, uncertain.Records, 1)
		assert.Empty(t, failed.Records)
		assert.Empty(t, confirmed.Records)
		assert.Empty(t, refused.Deliveries)
		assert.Empty(t, overdue.Records)
		assert.Zero(t, n)
		resolved, err := db.GetEvidence(ctx, uncertain.Records[0].Key)
		require.NoError(t, err)
		assert.Equal(t, "ch_1", resolved.Evidence)
	})
}

func chargeOverHTTP(client *http.Client, req *http.Request) (ack.Evidence, error) {
	res, err := client.Do(req) // with the header Idempotency-Key: a.ProviderKey
	if errors.Is(err, syscall.ECONNREFUSED) {
		return ack.Evidence{}, ack.NotReached(err)
	}
	if err != nil {
		return ack.Evidence{}, err // a timeout, for example: nobody knows
	}
	defer res.Body.Close()
	switch {
	case res.StatusCode == http.StatusPaymentRequired:
		return ack.Evidence{}, ack.Never(ack.Safe(errors.New("the card was declined")))
	case res.StatusCode == http.StatusTooManyRequests:
		return ack.Evidence{}, ack.NotDone(errors.New("too many requests"))
	case res.StatusCode >= 300:
		return ack.Evidence{}, fmt.Errorf("the provider answered %s", res.Status) // nobody knows
	}
	return ack.Evidence{ID: res.Header.Get("Location")}, nil // or wherever your provider names the charge
}

// A cannedTransport answers each request in the same way, without a network.
type cannedTransport struct {
	status int
	err    error
}

func (c cannedTransport) RoundTrip(*http.Request) (*http.Response, error) {
	if c.err != nil {
		return nil, c.err
	}
	return &http.Response{StatusCode: c.status, Header: http.Header{"Location": {"ch_1"}}, Body: http.NoBody}, nil
}

func TestAcknowledgmentHTTPAnswers(t *testing.T) {
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://provider.invalid/charges", nil)
	require.NoError(t, err)
	unmarked := errors.New("nobody knows")
	for answer, want := range map[cannedTransport]error{
		{status: http.StatusCreated}:         nil,
		{status: http.StatusPaymentRequired}: ack.Never(unmarked),
		{status: http.StatusTooManyRequests}: ack.NotDone(unmarked),
		{status: http.StatusBadGateway}:      unmarked,
		{err: syscall.ECONNREFUSED}:          ack.NotReached(unmarked),
		{err: syscall.ECONNRESET}:            &url.Error{},
	} {
		evidence, err := chargeOverHTTP(&http.Client{Transport: answer}, req)
		assert.IsType(t, want, err, "%+v", answer)
		assert.Equal(t, want == nil, evidence.ID == "ch_1", "%+v", answer)
	}
}
