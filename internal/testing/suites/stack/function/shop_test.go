//go:build unix

package function_test

import (
	"context"
	"errors"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-lambda-go/events"
	"github.com/aws/aws-lambda-go/lambda"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/require"
)

// booksVariable has the URL of the other systems, which keep their books in the test's process.
const booksVariable = "SHOP_BOOKS"

var (
	SendInvoice = occurrence.Define[string]("invoice", occurrence.JobOptions{})
	Checkout    = flow.Define[string, bool]("checkout", flow.Options{})
)

// post tells another system of an effect.
func post(ctx context.Context, path string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, os.Getenv(booksVariable)+path, nil)
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	return response.Body.Close()
}

func sendInvoice(ctx context.Context, order string, _ occurrence.Claimed) error {
	time.Sleep(500 * time.Millisecond) // a worker watches for the cancellation of such a job, and would listen for that
	return post(ctx, "/invoice/"+order)
}

func checkOut(f *flow.Run, order string) (bool, error) {
	return flow.Step(f, "ship", func(ctx context.Context, _ string) (bool, error) { return true, post(ctx, "/ship/"+order) })
}

// TestScheduledFunction is a process that an environment starts.
func TestScheduledFunction(t *testing.T) {
	db, _ := processes.Open(t)
	publisher := relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error { return post(ctx, "/topic/"+p.Key()) })

	worker := occurrence.WorkerOptions{Timeout: 40 * time.Second} // for a function with a timeout of one minute
	service := app.New(db, app.Options{Worker: worker, Publisher: publisher, Keep: 30 * 24 * time.Hour})
	SendInvoice.Handle(service.Worker, sendInvoice)
	Checkout.Handle(service.Worker, checkOut)
	lambda.Start(service.RunDue) // its context has the function's deadline
}

// TestQueueFunction is a process that an environment starts. It handles the messages of SQS, and reports those that
// must come again. That includes a message that can never be handled, so the queue needs a redrive policy.
func TestQueueFunction(t *testing.T) {
	opened, _ := processes.Open(t)
	var db *store.Database
	var err error
	switch opened := opened.(type) {
	case *sqlite.Store:
		db, err = store.Any(opened, nil)
	case *postgres.Store:
		db, err = store.Any(opened, nil)
	case *mongo.Store:
		db, err = store.Any(opened, nil)
	}
	require.NoError(t, err)

	lambda.Start(func(ctx context.Context, batch events.SQSEvent) (response events.SQSEventResponse, _ error) {
		for _, record := range batch.Records {
			mustWait := strings.HasSuffix(record.EventSourceARN, ".fifo") && len(response.BatchItemFailures) > 0
			if mustWait || !once.AckSafe(handle(ctx, db, record)) {
				failure := events.SQSBatchItemFailure{ItemIdentifier: record.MessageId}
				response.BatchItemFailures = append(response.BatchItemFailures, failure)
			}
		}
		return response, nil
	})
}

// handle makes a repeated message harmless. placeOrder is your own code, which writes through tx.
//
// If a relay sends binary payloads, decode the body when the attribute Countersign-Encoding is "base64". The value
// "empty" means that the payload has no bytes.
func handle(ctx context.Context, db *store.Database, record events.SQSMessage) error {
	sentAt, err := strconv.ParseInt(record.Attributes["SentTimestamp"], 10, 64)
	if err != nil {
		return err
	}
	message := once.Message{Handler: "place-order", ID: record.MessageId, Body: []byte(record.Body), PublishedAt: time.UnixMilli(sentAt)}
	if id := record.MessageAttributes["Countersign-Id"].StringValue; id != nil {
		message.ID = *id // a relay's repetition has a new MessageId
	}
	_, err = once.Do(ctx, db, message, func(ctx context.Context, tx store.Tx) (struct{}, error) {
		return struct{}{}, placeOrder(ctx, tx, record)
	})
	return err
}

// placeOrder fails in the first delivery of the order "flaky", after its writes.
func placeOrder(ctx context.Context, tx store.Tx, record events.SQSMessage) error {
	order := record.Body
	if _, err := SendInvoice.Record(ctx, tx, order, nil); err != nil {
		return err
	}
	if _, err := Checkout.Start(ctx, tx, order, nil); err != nil {
		return err
	}
	if order == "flaky" && record.Attributes["ApproximateReceiveCount"] == "1" {
		return errors.New("out of stock")
	}
	return relay.Send(ctx, tx, relay.Message{Kind: "placed", Key: order})
}
