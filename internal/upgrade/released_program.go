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

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/internal/processes"
	"github.com/countersign/countersign/projection"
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
	case "verify":
		var found []engine.Violation
		found, err = engine.Verify(ctx, processes.EngineOf(db), nil)
		fmt.Printf("%d violations;", len(found))
	}
	return err
}
