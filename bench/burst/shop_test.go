package burst

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
)

var sendMail = occurrence.Define[int]("send-mail", occurrence.JobOptions{})

// A shopTx is a transaction of any backend.
type shopTx interface {
	once.Tx
	occurrence.Queue
	occurrence.Recorder
	relay.Store
}

type shopStore[Tx shopTx] interface {
	store.Backend
	once.Database[Tx]
}

// A pod serves the request for an order.
type pod func(ctx context.Context, number int) error

// startPod runs a worker and a relay until the benchmark's cleanup. Each request writes a row, a job and an outbox
// message.
func startPod[Tx shopTx](
	b *testing.B, db shopStore[Tx], books *books, insert func(ctx context.Context, tx Tx, number int) error,
) pod {
	service := app.New(db, app.Options{
		Logger: slog.New(slog.DiscardHandler),
		Publisher: relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
			var number int
			if err := json.Unmarshal(p.Effect.Payload.Bytes, &number); err != nil {
				return err
			}
			books.messages.enter(number)
			return nil
		}),
	})
	sendMail.Handle(service.Worker, func(_ context.Context, number int, _ occurrence.Claimed) error {
		books.jobs.enter(number)
		return nil
	})
	var running sync.WaitGroup
	running.Go(func() {
		if err := service.Run(b.Context()); err != nil && !errors.Is(err, context.Canceled) {
			b.Error(err)
		}
	})
	b.Cleanup(running.Wait)

	return func(ctx context.Context, number int) error {
		id := strconv.Itoa(number)
		message := once.Message{Handler: "order", ID: id, Body: []byte(id), PublishedNow: true}
		_, err := once.Do(ctx, db, message, func(ctx context.Context, tx Tx) (string, error) {
			if err := insert(ctx, tx, number); err != nil {
				return "", err
			}
			time.Sleep(*handlerTime)
			if _, err := sendMail.Record(ctx, tx, number, nil); err != nil {
				return "", err
			}
			return id, relay.Send(ctx, tx, relay.Message{Kind: "placed", Key: "order-" + id, Payload: []byte(id)})
		})
		return err
	}
}
