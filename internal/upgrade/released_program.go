//go:build ignore

// This program is built inside release 1c69713, by checkpoints_test.go. Its arguments are a database's kind and name, and
// commands. It prints what they find.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/processes"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/engine"
)

func facts(_ string, r durable.Record) (*proof.Fact, error) {
	return &proof.Fact{Type: proof.Create, EntityID: fmt.Sprint(r.Position), Value: strings.Repeat("v", 1000)}, nil
}

func main() {
	ctx := context.Background()
	db, err := processes.Place{Kind: os.Args[1], Name: os.Args[2]}.Open(ctx)
	if err != nil {
		log.Fatal(err)
	}
	for _, command := range os.Args[3:] {
		if err := run(ctx, db, command); err != nil {
			log.Fatal(command, ": ", err)
		}
	}
	if err := db.Close(); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, db processes.Database, command string) (err error) {
	verb, owner, _ := strings.Cut(command, " ")
	end := durable.EndOwner{Owner: owner, Operator: "ann", Reason: "asked"}
	switch verb {
	case "project":
		err = projection.New(db, "stock", facts, projection.Options{}).CatchUp(ctx)
	case "drop":
		err = db.DropProjection(ctx, "stock")
	case "close":
		_, err = db.CloseOwner(ctx, end)
	case "erase":
		_, err = db.EraseOwner(ctx, end)
	case "read":
		var c proof.Checkpoint
		c, err = projection.Read(ctx, db, "stock", owner)
		fmt.Printf("%d entities at %d;", len(c.Entries), c.Through)
	case "publish":
		err = publish(ctx, db)
	case "prune":
		_, err = retention.PruneAll(ctx, db.(retention.Store), retention.Policy{Effects: time.Nanosecond}, nil)
	case "tick":
		_, err = db.TickSchedules(ctx, countersign.DefaultScope())
	case "feed":
		var page eventlog.Page
		page, err = db.ReadEvents(ctx, eventlog.ReadEvents{Sequence: projection.Feed()})
		fmt.Printf("%d owners have moved;", len(page.Events))
	case "admit": // a call whose worker dies
		_, err = db.AdmitDelivery(ctx, ack.AdmitDelivery{
			Key: owner, Delivery: "d", Owner: "w", Attempt: "a", Fingerprints: []ack.Fingerprint{{Version: 1}},
			Terms: ack.Terms{Effect: ack.ExternalWithKey, Lease: time.Minute},
		})
	case "export":
		err = engine.Export(ctx, processes.EngineOf(db), os.Stdout)
	case "verify":
		var found []engine.Violation
		found, err = engine.Verify(ctx, processes.EngineOf(db), nil)
		fmt.Printf("%d violations;", len(found))
	}
	return err
}

// publish publishes the first effect of one owner.
func publish(ctx context.Context, db processes.Database) error {
	claimed, err := db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "released", Effects: 1})
	if err != nil || len(claimed) == 0 {
		return err
	}
	e := claimed[0].Publications[0].Effect
	fmt.Printf("%s %s;", e.Kind, e.Payload.Bytes)
	_, err = db.SettleEffects(ctx, relay.SettleEffects{Lease: claimed[0].Lease, Results: []relay.Result{{EffectID: e.ID, Outcome: durable.Applied}}})
	return err
}
