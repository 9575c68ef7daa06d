package differential

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/require"
)

// A customer is the payload of everything in a bazaar. Both are customer 42 of their tenant, and have order 42.
type customer struct{ Name, Tenant, Secret string }

var (
	ada = customer{Name: "ada", Tenant: "eu"}
	bea = customer{Name: "bea", Tenant: "us"}
)

func (c customer) subject() string { return c.Tenant + "/customer-42" }

func (c customer) queue() countersign.Scope {
	return countersign.Namespace{EventStore: countersign.DefaultScope().EventStore, Name: c.Tenant}.Scope()
}

func (c customer) bytes() []byte {
	encoded, _ := json.Marshal(c) // texts can always be encoded
	return encoded
}

var (
	shipParcel    = occurrence.Define[customer]("ship", occurrence.JobOptions{})
	remindLater   = occurrence.Define[customer]("remind", occurrence.JobOptions{})
	bookInvoice   = occurrence.Define[customer]("invoice", occurrence.JobOptions{})
	checkoutFlow  = flow.Define[customer, customer]("checkout", flow.Options{})
	packingFlow   = flow.Define[customer, customer]("packing", flow.Options{})
	chargingFlow  = flow.Define[customer, customer]("charging", flow.Options{})
	paymentSignal = flow.NewSignal[customer]("paid")
)

// A bazaar names a data subject only where work comes in. It puts a new marker into each payload, answer and error.
type bazaar[T once.Tx] struct {
	*testing.T
	db       store.Backend
	handlers once.Database[T]
	clock    countersign.Clock
	worker   *occurrence.Worker

	mu      sync.Mutex
	markers int
	started map[string]int // handlers and publications, by name
}

func (b *bazaar[T]) mark(c customer, place string) customer {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.markers++
	b.started[c.Name]++
	c.Secret = fmt.Sprintf("secret.%s.0.%s.%d.", c.Name, place, b.markers)
	return c
}

func (b *bazaar[T]) fail(c customer) error { return ack.Safe(errors.New(b.mark(c, "error").Secret)) }

func (b *bazaar[T]) send(ctx context.Context, tx relay.Store, c customer, kind string) error {
	return relay.Send(ctx, tx, relay.Message{Kind: kind, Key: "order-42", Payload: b.mark(c, kind).bytes()})
}

// remind records a job that outlives all that has caused it.
func (b *bazaar[T]) remind(ctx context.Context, tx occurrence.Recorder, c customer) error {
	_, err := remindLater.Record(ctx, tx, b.mark(c, "reminder"), &occurrence.RecordOptions{Delay: 90 * 24 * time.Hour})
	return err
}

func newBazaar[T once.Tx](t *testing.T, db store.Backend, handlers once.Database[T], clock countersign.Clock) *bazaar[T] {
	b := &bazaar[T]{T: t, db: db, handlers: handlers, clock: clock, started: map[string]int{}}
	b.worker = occurrence.NewWorker(db, countersign.Scope{EventStore: countersign.DefaultScope().EventStore}, occurrence.WorkerOptions{Logger: silent})
	remindLater.Handle(b.worker, func(_ context.Context, c customer, _ occurrence.Claimed) error {
		b.mark(c, "reminded")
		return nil
	})
	shipParcel.Handle(b.worker, func(ctx context.Context, c customer, job occurrence.Claimed) error {
		message := once.Message{Handler: "label", ID: job.ID, PublishedNow: true}
		_, err := once.Do(ctx, handlers, message, func(ctx context.Context, tx T) (customer, error) {
			backend := any(tx).(store.Backend)
			return b.mark(c, "label"), errors.Join(b.remind(ctx, backend, c), b.send(ctx, backend, c, "shipped"))
		})
		return err
	})
	bookInvoice.Handle(b.worker, func(_ context.Context, c customer, _ occurrence.Claimed) error { return occurrence.Never(b.fail(c)) })
	bookInvoice.OnGiveUp(b.worker, func(ctx context.Context, c customer, _ occurrence.Claimed, _ occurrence.Occurrence) error {
		return b.remind(ctx, db, c)
	})
	checkoutFlow.Handle(b.worker, func(f *flow.Run, c customer) (customer, error) {
		if _, err := flow.Call(f, "charge", func(context.Context, string) (customer, error) { return b.mark(c, "charge"), nil }, nil); err != nil {
			return c, err
		}
		child, err := packingFlow.StartChild(f, "pack", c)
		if err != nil {
			return c, err
		}
		if _, err := child.Wait(f, "packed"); err != nil {
			return c, err
		}
		if _, err := paymentSignal.Await(f, "payment", 0); err != nil {
			return c, err
		}
		return paymentSignal.Await(f, "second payment", 0)
	})
	packingFlow.Handle(b.worker, func(f *flow.Run, c customer) (customer, error) {
		return flow.Step(f, "pack", func(ctx context.Context, _ string) (customer, error) { return b.mark(c, "step"), b.remind(ctx, db, c) })
	})
	chargingFlow.Handle(b.worker, func(f *flow.Run, c customer) (customer, error) {
		return flow.Call(f, "charge", func(context.Context, string) (customer, error) { return c, b.fail(c) }, nil) // it stays in doubt
	})
	return b
}

func (b *bazaar[T]) features(c customer) []func() {
	named := countersign.WithDataSubject(b.Context(), c.subject())
	inQueue := &occurrence.RecordOptions{ID: "42", Scope: c.queue()}
	must := func(_ any, err error) { require.NoError(b, err) }
	return []func(){
		func() { b.request(c) },
		func() { must(bookInvoice.Record(named, b.db, b.mark(c, "job"), inQueue)) },
		func() { must(chargingFlow.Start(named, b.db, b.mark(c, "input"), inQueue)) },
		func() { require.NoError(b, b.send(named, b.db, c, "parked")) },
		func() { b.consume(c, "answered", nil) },
		func() { b.consume(c, "refused", once.Refuse(b.fail(c))) },
		func() { b.consume(c, "failing", b.fail(c)) },
		func() { b.consume(c, "exhausted", b.fail(c)) },
		func() { b.passGate(c, "failing", b.fail(c)) },
		func() { b.passGate(c, "hopeless", ack.Never(b.fail(c))) },
		func() {
			debounced := occurrence.RecordOptions{UniqueKey: "42", Replace: true, Delay: time.Hour, Scope: c.queue(), DataSubject: c.subject()}
			must(remindLater.Record(b.Context(), b.db, b.mark(c, "replaced"), &debounced))
			must(remindLater.Record(b.Context(), b.db, b.mark(c, "debounced"), &debounced))
		},
		func() {
			payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte{}}
			effect := durable.Intent{ID: "1", Kind: "reserved", Payload: payload}
			effect.Payload.Bytes = b.mark(c, "effect").bytes()
			commit := durable.Commit{Owner: "stock-" + c.Tenant, Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(payload), Effects: []durable.Intent{effect}}
			must(b.db.CommitOwner(named, commit))
		},
	}
}

func (b *bazaar[T]) request(c customer) {
	callerOf := func(*http.Request) string { return "42 of " + c.Tenant }
	mux := http.NewServeMux()
	mux.Handle("POST /orders/{id}", idempotency.Handler(b.handlers, func(w http.ResponseWriter, r *http.Request, handlerTx T) error {
		ctx, tx := r.Context(), any(handlerTx).(store.Backend)
		_, errFlow := checkoutFlow.Start(ctx, tx, b.mark(c, "input"), &occurrence.RecordOptions{ID: "42", Scope: c.queue()})
		_, errJob := shipParcel.Record(ctx, tx, b.mark(c, "job"), nil)
		_, _ = w.Write(b.mark(c, "response").bytes())
		return errors.Join(errFlow, errJob)
	}, idempotency.Options{Caller: callerOf, DataSubject: func(*http.Request) string { return c.subject() }, On4xx: idempotency.RollBackRows}))
	r := httptest.NewRequestWithContext(b.Context(), http.MethodPost, "/orders/42", strings.NewReader("{}"))
	r.Header.Set("Idempotency-Key", "42")
	w := httptest.NewRecorder()
	mux.ServeHTTP(w, r)
	require.Equal(b, http.StatusOK, w.Code, w.Body.String())
	ofOther := countersign.WithDataSubject(b.Context(), "somebody else") // a signal relabels nothing
	require.NoError(b, paymentSignal.Send(ofOther, b.db, checkoutFlow.Ref("42").In(c.queue()), b.mark(c, "signal")))
}

func (b *bazaar[T]) delivery(c customer, key string) *oneDelivery {
	m := ack.Message{ID: "1", Key: key + "/42/" + c.Tenant, Payload: b.mark(c, "message").bytes(), PublishedAt: b.clock.Now(), ReceiveCount: 1}
	return &oneDelivery{message: m, settled: make(chan struct{})}
}

func (b *bazaar[T]) consume(c customer, key string, failure error) {
	options := ack.Options{Logger: silent}
	if key == "exhausted" {
		options.AttemptLimit = 1
	}
	err := ack.Once(b.Context(), b.delivery(c, key), b.handlers, "billing", func(ctx context.Context, tx T, _ ack.Message) (customer, error) {
		countersign.SetDataSubject(ctx, c.subject())
		return b.mark(c, "answer"), errors.Join(failure, b.remind(ctx, any(tx).(store.Backend), c))
	}, options)
	require.ErrorIs(b, err, countersign.ErrClosed)
}

func (b *bazaar[T]) passGate(c customer, key string, failure error) {
	gate, err := ack.NewGate(b.db, ack.Contract{
		Version: 1, OperationScope: "pay", RequiredEffect: "one charge", Effect: ack.ExternalWithKey, EvidenceSource: "the bank", Confirms: true,
		Retry: ack.RetryPolicy{AttemptLimit: 3}, Retention: ack.Retention{Redelivery: time.Hour},
		Lookup: func(context.Context, ack.Record) (ack.Finding, error) { return ack.Finding{Absent: true}, nil },
	}, ack.Options{Logger: silent})
	require.NoError(b, err)
	err = gate.Run(b.Context(), b.delivery(c, key), func(ctx context.Context, _ *ack.Attempt) (ack.Evidence, error) {
		countersign.SetDataSubject(ctx, c.subject())
		if key == "failing" {
			return ack.Evidence{}, ack.NotDone(failure)
		}
		return ack.Evidence{}, failure
	})
	require.ErrorIs(b, err, countersign.ErrClosed)
}

func (b *bazaar[T]) work() {
	_, err := b.worker.RunDue(b.Context())
	require.NoError(b, err)
}

// publish does what a relay does, for all that is due. Its publisher records a job for each effect, unless it parks that.
func (b *bazaar[T]) publish() {
	for {
		claims, err := b.db.ClaimEffects(b.Context(), relay.ClaimEffects{Relay: "r", Owners: 100, Effects: 1})
		require.NoError(b, err)
		if len(claims) == 0 {
			return
		}
		for _, claim := range claims {
			p := claim.Publications[0]
			var c customer
			require.NoError(b, json.Unmarshal(p.Effect.Payload.Bytes, &c))
			settle := relay.SettleEffects{Lease: claim.Lease, Failed: p.Effect.ID, Error: b.fail(c).Error(), Park: true}
			if p.Effect.Kind != "parked" {
				settle = relay.SettleEffects{Lease: claim.Lease, Results: []relay.Result{{EffectID: p.Effect.ID, Outcome: durable.Applied}}}
				require.NoError(b, b.remind(countersign.WithDataSubject(b.Context(), p.Label), b.db, c))
			}
			_, err := b.db.SettleEffects(b.Context(), settle)
			require.NoError(b, err)
		}
	}
}
