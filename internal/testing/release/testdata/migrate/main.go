// Migrate opens a database, and so migrates it. Its arguments are the kind and the name.
// Tests build it with an invented step of the schemas, as the next version.
package main

import (
	"context"
	"log"
	"os"

	"github.com/countersign/countersign/internal/testing/harness/processes"
)

func main() {
	db, err := processes.Place{Kind: os.Args[1], Name: os.Args[2]}.Open(context.Background())
	if err != nil {
		log.Fatal(err)
	}
	if err := db.Close(); err != nil {
		log.Fatal(err)
	}
}
