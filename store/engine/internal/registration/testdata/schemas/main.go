// Command schemas is built with an earlier release. It prints what that release does with the
// schemas in a SQLite file: for each name and document, whether an event and a job are accepted.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
)

func main() {
	ctx := context.Background()
	db, err := sqlite.Open(ctx, os.Args[1], nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	shop := countersign.Namespace{EventStore: "shop", Name: "main"}
	for args := os.Args[2:]; len(args) > 0; args = args[2:] {
		name := args[0]
		doc := []byte(args[1])
		_, appendErr := db.AppendEvents(ctx, eventlog.AppendEvents{Sequence: eventlog.Log(shop), Events: []eventlog.Event{{Type: name, Source: "s", Content: doc}}})
		results, err := db.RecordOccurrences(ctx, occurrence.RecordOccurrences{Scope: shop.Scope(), Records: []occurrence.Record{{Trigger: name, IdempotencyID: args[1], Payload: doc}}})
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("event %t, job %t\n", appendErr == nil, results[0].Err == nil)
	}
}
