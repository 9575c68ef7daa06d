// Command core bills a bicycle ride with the library's three core parts, on the backend that a flag names. A durable owner ends the
// ride, an occurrence with a receipt fixes its price, and a gate charges it.
//
//	go run ./examples/core
//	go run ./examples/core -backend sqlite -address rides.db
//	go run ./examples/core -backend postgres -address postgres://localhost/rides
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
)

func main() {
	backend := flag.String("backend", "memory", "memory, sqlite, postgres or mongo")
	address := flag.String("address", "rides.db", "the SQLite file, or the connection string")
	flag.Parse()
	if err := run(context.Background(), *backend, *address, log.New(os.Stdout, "", 0)); err != nil {
		log.Fatal(err)
	}
}

// open is the only function that knows the backend.
func open(ctx context.Context, backend, address string) (*store.Database, error) {
	switch backend {
	case "memory":
		return store.Any(memory.New(), nil)
	case "sqlite":
		return store.Any(sqlite.Open(ctx, address, nil))
	case "postgres":
		return store.Any(postgres.Open(ctx, address, nil))
	case "mongo":
		return store.Any(mongo.Open(ctx, address, nil))
	}
	return nil, fmt.Errorf("there is no backend %q", backend)
}

type (
	ride      struct{ hasEnded bool } // the owner's state
	endRide   struct{ Minutes int }   // its command
	rideEnded struct{ Minutes int }   // its event
)

var rideMachine = durable.Machine[ride, endRide, rideEnded]{
	Version: 1,
	Apply:   func(ride, rideEnded) ride { return ride{hasEnded: true} },
	Decide: func(r ride, c endRide) (durable.Decision[rideEnded], error) {
		if r.hasEnded {
			return durable.Decision[rideEnded]{}, errors.New("the ride has already ended")
		}
		price := durable.EffectRequest{ID: "price", Kind: priceRide.Trigger(), Payload: rideEnded(c)}
		return durable.Decision[rideEnded]{Events: []rideEnded{rideEnded(c)}, Effects: []durable.EffectRequest{price}}, nil
	},
}

// These are the triggers. Each of their jobs is an occurrence.
var (
	priceRide  = occurrence.Define[rideEnded]("price-ride", occurrence.JobOptions{})
	chargeRide = occurrence.Define[json.RawMessage]("charge-ride", occurrence.JobOptions{})
)

func run(ctx context.Context, backend, address string, out *log.Logger) error {
	db, err := open(ctx, backend, address)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	ctx, stop := context.WithCancel(ctx)
	defer stop()

	// The relay turns each effect that an owner has committed into a job.
	service := app.New(db, app.Options{Keep: app.Forever, Publisher: relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error {
		return occurrence.RecordFollowUp(ctx, db, p.Effect.Kind, p.ID, json.RawMessage(p.Effect.Payload.Bytes))
	})})

	// The message comes twice, and changes its owner once.
	rides := durable.NewHost(db, rideMachine, &durable.HostOptions{Create: true})
	grant := durable.Grant{Owner: "ride-" + rand.Text()}
	for range 2 {
		inbox := durable.Inbox{ID: "lock-closed", Fingerprint: durable.Fingerprint([]byte(`{"Minutes":25}`)), PublishedNow: true}
		result, err := rides.Handle(ctx, grant, inbox, endRide{Minutes: 25})
		if err != nil {
			return err
		}
		out.Println("owner: the ride has ended, duplicate:", result.Duplicate)
	}

	// The tariff rises between the two attempts, but the retry finds the first price in the receipt.
	priceRide.Handle(service.Worker, func(ctx context.Context, ended rideEnded, job occurrence.Claimed) error {
		centsPerMinute := 10 * job.Attempt
		price, err := receipt.GetOrPropose(ctx, db, job.OwnEffect("price"), func(context.Context) (receipt.Proposal, error) {
			return receipt.Proposal{Response: fmt.Append(nil, ended.Minutes*centsPerMinute)}, nil
		})
		if err != nil {
			return err
		}
		out.Printf("occurrence: %s cents, found in the receipt: %t", price.Receipt.Response, price.AlreadyRecorded)
		if job.Attempt == 1 {
			return errors.New("this example fails once, after its receipt")
		}
		_, err = chargeRide.Record(ctx, db, price.Receipt.Response, &occurrence.RecordOptions{ID: job.GlobalID})
		return err
	})

	// The gate acknowledges the charge only after it has stored the bank's evidence.
	charges := ack.JobsOf(db, countersign.DefaultScope(), chargeRide)
	gate, err := ack.NewGate(db, ack.Contract{
		Version: 1, OperationScope: "rides/charges", Effect: ack.ExternalWithoutLookup, Confirms: charges.Confirms(),
		RequiredEffect: "the rider is charged once", EvidenceSource: "the bank's statement", Reviewer: "the billing team",
		Retry: ack.RetryPolicy{AttemptLimit: 5}, Retention: ack.Retention{Redelivery: 24 * time.Hour},
	}, ack.Options{})
	if err != nil {
		return err
	}
	service.Add(func(ctx context.Context) error {
		return gate.Run(ctx, charges, func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
			defer stop() // a graceful shutdown lets the gate finish this message
			out.Printf("gate: charged %s cents", a.Payload)
			return ack.Evidence{ID: "debit-" + a.ProviderKey}, nil
		})
	})
	return service.Run(ctx)
}
