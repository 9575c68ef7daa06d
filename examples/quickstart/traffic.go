package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math"
	mathrand "math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
)

// Something goes wrong for these orders, once. After an operator's decision, they go on.
const (
	firstOrder    = 1001
	doubtfulOrder = 1002 // the answer of the payment provider is lost
	parkedOrder   = 1004 // the broker refuses its message
)

// ordersPerMinute is the average pace of the shop, now and in its past. Each order ends a flow and a job.
const ordersPerMinute = 20

var bouncingOrders = []string{orderID(1001), orderID(1003), orderID(1005)} // the mail server refuses their invoices

func orderID(n int) string { return fmt.Sprint("order-", n) }

var (
	checkout    = flow.Define[Order, string]("checkout", flow.Options{Strict: true, Concurrency: 3})
	askToReview = occurrence.Define[Order]("ask-for-review", occurrence.JobOptions{})
	salesReport = occurrence.Define[struct{}]("sales-report", occurrence.JobOptions{})
)

// These interfaces let the shop run on each backend.
type (
	shopTx interface {
		once.Tx
		store.Backend
	}
	shopStore[T shopTx] interface {
		once.Database[T]
		store.Backend
	}
)

// A liveShop gives the console something to show. The systems that it calls are only simulated.
type liveShop[T shopTx] struct {
	db     shopStore[T]
	failed sync.Map // what has gone wrong already
}

func newShop[T shopTx](db shopStore[T]) *liveShop[T] { return &liveShop[T]{db: db} }

func (s *liveShop[T]) runners() []func(context.Context) error {
	quiet := slog.New(slog.DiscardHandler) // the failures are to be found in the console
	worker := occurrence.NewWorker(s.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: quiet})
	checkout.Handle(worker, s.checkOut)
	Invoice.Handle(worker, s.sendInvoice)
	askToReview.Handle(worker, func(ctx context.Context, _ Order, _ occurrence.Claimed) error { return callOut(ctx) })
	salesReport.Handle(worker, func(ctx context.Context, _ struct{}, _ occurrence.Claimed) error { return callOut(ctx) })
	return []func(context.Context) error{
		s.placeOrders,
		worker.Run,
		relay.New(s.db, relay.PublisherFunc(s.publish), relay.Options{Logger: quiet}).Run,
		projection.New(s.db, "parcels", parcelFact, projection.Options{IDPrefix: shopMachine.IDPrefix, Logger: quiet}).Run,
	}
}

// placeOrders places orders in waves, so that a backlog comes and goes.
func (s *liveShop[T]) placeOrders(ctx context.Context) error {
	if err := salesReport.Schedule(ctx, s.db, "* * * * *", struct{}{}); err != nil {
		return err
	}
	for n := firstOrder; ; n++ {
		if err := s.placeOrder(ctx, Order{ID: orderID(n), Item: "teapot"}); err != nil {
			return err
		}
		const ordersInWave = 20
		lull := 1 - math.Cos(2*math.Pi*float64(n-firstOrder)/ordersInWave) // from 0 to 2
		pause := lull * lull / 1.5 * float64(time.Minute/ordersPerMinute)  // 1.5 is the average square of lull
		if err := sleep(ctx, time.Duration(pause)); err != nil {
			return err
		}
	}
}

func (s *liveShop[T]) placeOrder(ctx context.Context, order Order) error {
	body, err := json.Marshal(order)
	if err != nil {
		return err
	}
	_, err = once.Do(ctx, s.db, once.Message{Handler: "place-order", ID: order.ID, Body: body, PublishedNow: true}, func(ctx context.Context, tx T) (Confirmation, error) {
		if _, err := checkout.Start(ctx, tx, order, &occurrence.RecordOptions{ID: order.ID}); err != nil {
			return Confirmation{}, err
		}
		return Confirmation{Order: order.ID}, relay.Send(ctx, tx, relay.Message{Kind: "orders.placed", Key: order.ID, ID: "placed", Payload: body})
	})
	return err
}

// checkOut is the handler of a flow.
func (s *liveShop[T]) checkOut(f *flow.Run, order Order) (parcel string, err error) {
	_, err = flow.Step(f, "check-address", func(ctx context.Context, _ string) (string, error) {
		return "deliverable", callOut(ctx)
	}, flow.Repeatable)
	if err != nil {
		return "", err
	}
	_, err = flow.Call(f, "charge", func(ctx context.Context, _ string) (string, error) {
		if order.ID == orderID(doubtfulOrder) && s.failsOnce("charge") {
			return "", ack.Safe(errors.New("the payment provider did not answer in time"))
		}
		return "ch_" + rand.Text()[:10], callOut(ctx)
	}, nil) // this provider can't be asked, so an operator must decide
	if err != nil {
		return "", err
	}
	return flow.Tx(f, s.db, "ship", func(ctx context.Context, tx T) (string, error) { return ship(ctx, tx, order) }, flow.Irreversible)
}

// ship creates a parcel, and records the jobs that follow.
func ship(ctx context.Context, tx store.Backend, order Order) (parcel string, err error) {
	parcel = "parcel-of-" + order.ID
	packed := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(`"packed"`)}
	_, err = tx.CommitOwner(ctx, durable.Commit{
		Owner: parcel, Create: true, Inbox: durable.Inbox{ID: "pack", Fingerprint: durable.FingerprintPayload(packed)}, State: durable.Append(packed),
	})
	if err != nil {
		return "", err
	}
	if _, err := Invoice.Record(ctx, tx, order, &occurrence.RecordOptions{ID: order.ID}); err != nil {
		return "", err
	}
	_, err = askToReview.Record(ctx, tx, order, &occurrence.RecordOptions{ID: order.ID, Delay: 72 * time.Hour})
	return parcel, err
}

func parcelFact(owner string, r durable.Record) (*proof.Fact, error) {
	return &proof.Fact{Type: proof.Create, EntityID: fmt.Sprint(owner, "/", r.Position), Value: string(r.Payload.Bytes)}, nil
}

func (s *liveShop[T]) sendInvoice(ctx context.Context, order Order, _ occurrence.Claimed) error {
	if slices.Contains(bouncingOrders, order.ID) && s.failsOnce("invoice "+order.ID) {
		return occurrence.Never(errors.New("smtp: 552 mailbox is full"))
	}
	return errors.Join(callOut(ctx), callOut(ctx))
}

func (s *liveShop[T]) publish(ctx context.Context, p relay.Publication) error {
	if p.Key() == orderID(parkedOrder) && s.failsOnce("publish") {
		return relay.Never(errors.New("broker: message is too large"))
	}
	return callOut(ctx)
}

// failsOnce is true only the first time that it gets a name.
func (s *liveShop[T]) failsOnce(name string) bool {
	_, hasFailed := s.failed.LoadOrStore(name, true)
	return !hasFailed
}

// callOut takes as long as a call to another system.
func callOut(ctx context.Context) error {
	return sleep(ctx, 100*time.Millisecond+mathrand.N(400*time.Millisecond))
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}
