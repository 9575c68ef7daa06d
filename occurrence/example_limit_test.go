package occurrence_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

type (
	Invoice struct{ Order string }
	Digest  struct{ User string }
	Event   struct{ Host, Name string }
)

var (
	MailProvider = occurrence.NewLimit("mail-provider", occurrence.LimitOptions{RateLimit: occurrence.RateLimit{Count: 14, Period: time.Second}})
	Endpoint     = occurrence.NewLimit("endpoint", occurrence.LimitOptions{Concurrency: 2, PerKey: true})

	SendInvoice = occurrence.Define[Invoice]("send-invoice", occurrence.JobOptions{Limits: []*occurrence.Limit{MailProvider}})
	SendDigest  = occurrence.Define[Digest]("send-digest", occurrence.JobOptions{Limits: []*occurrence.Limit{MailProvider}})
	Webhook     = occurrence.Define[Event]("webhook", occurrence.JobOptions{Limits: []*occurrence.Limit{Endpoint}})
)

// post stands for the customers' endpoints, of which one is overloaded.
func post(event Event) (response http.Response, err error) {
	if event.Host == "busy.example" {
		return http.Response{StatusCode: http.StatusTooManyRequests, Header: http.Header{"Retry-After": {"30"}}}, errors.New("too many requests")
	}
	return http.Response{StatusCode: http.StatusOK}, nil
}

func retryAfter(response http.Response) time.Duration {
	delay, _ := time.ParseDuration(response.Header.Get("Retry-After") + "s")
	return delay
}

// stoppedClock keeps the output of an example the same, however slowly it runs.
type stoppedClock struct{}

func (stoppedClock) Now() time.Time { return time.Date(2027, 1, 4, 9, 0, 0, 0, time.UTC) }

// Two kinds share the rate of their provider, so the digest has to wait for the invoice.
func ExampleNewLimit() {
	ctx := context.Background()
	db := memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: stoppedClock{}})
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	SendInvoice.Handle(worker, func(context.Context, Invoice, occurrence.Claimed) error { return nil })
	SendDigest.Handle(worker, func(context.Context, Digest, occurrence.Claimed) error { return nil })
	if _, err := SendInvoice.Record(ctx, db, Invoice{"order-42"}, &occurrence.RecordOptions{Priority: 1}); err != nil {
		log.Fatal(err)
	}
	if _, err := SendDigest.Record(ctx, db, Digest{"ann"}, nil); err != nil {
		log.Fatal(err)
	}

	handled, err := worker.RunDue(ctx)
	if err != nil {
		log.Fatal(err)
	}
	wait := handled.Left[0].NextAt.Sub(stoppedClock{}.Now())
	fmt.Println(handled.Done[0].Trigger, "is done, and", handled.Left[0].Trigger, "waits for", wait.Round(time.Millisecond))
	// Output: send-invoice is done, and send-digest waits for 71ms
}

// One host answers with the status 429. Its second webhook is not even tried, and the other host gets both.
func ExampleLimit_Throttled() {
	ctx := context.Background()
	db := memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: stoppedClock{}})
	err := db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) (err error) {
		for _, endpoint := range []struct{ Host string }{{"busy.example"}, {"busy.example"}, {"calm.example"}, {"calm.example"}} {
			event := Event{Host: endpoint.Host, Name: "order.paid"}
			_, err = Webhook.Record(ctx, tx, event, &occurrence.RecordOptions{LimitKey: endpoint.Host})
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}

	requests := map[string]int{}
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	Webhook.Handle(worker, func(_ context.Context, event Event, _ occurrence.Claimed) error {
		requests[event.Host]++
		response, err := post(event)
		if response.StatusCode == http.StatusTooManyRequests {
			return Endpoint.Throttled(retryAfter(response), err) // pauses this host, and no other
		}
		return err
	})
	if _, err := worker.RunDue(ctx); err != nil {
		log.Fatal(err)
	}
	fmt.Println(requests)
	// Output: map[busy.example:1 calm.example:2]
}

func ExampleJob_WithLimitKey() {
	ctx := context.Background()
	db := memory.New()
	webhook := Webhook.WithLimitKey(func(e Event) string { return e.Host })
	if _, err := webhook.Record(ctx, db, Event{Host: "calm.example"}, &occurrence.RecordOptions{ID: "event-1"}); err != nil {
		log.Fatal(err)
	}

	job, err := webhook.Ref("event-1").Read(ctx, db)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(job.LimitKey)
	// Output: calm.example
}

// A customer with a paid plan gets three exports an hour, and the others get one.
func ExampleLimit_Configure() {
	ctx := context.Background()
	db := memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: stoppedClock{}})
	plan := occurrence.NewLimit("plan", occurrence.LimitOptions{RateLimit: occurrence.RateLimit{Count: 1, Period: time.Hour}, PerKey: true})
	export := occurrence.Define[string]("export", occurrence.JobOptions{Limits: []*occurrence.Limit{plan}})

	paid := occurrence.RateLimit{Count: 3, Period: time.Hour, Burst: 3}
	if err := plan.Configure(ctx, db, occurrence.ConfigureLimitKey{Key: "acme", RateLimit: paid}); err != nil {
		log.Fatal(err)
	}

	for range 5 {
		for _, customer := range []string{"acme", "bolt"} {
			if _, err := export.Record(ctx, db, customer, &occurrence.RecordOptions{LimitKey: customer}); err != nil {
				log.Fatal(err)
			}
		}
	}
	exports := map[string]int{}
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	export.Handle(worker, func(_ context.Context, customer string, _ occurrence.Claimed) error {
		exports[customer]++
		return nil
	})
	if _, err := worker.RunDue(ctx); err != nil {
		log.Fatal(err)
	}
	fmt.Println(exports)
	// Output: map[acme:3 bolt:1]
}
