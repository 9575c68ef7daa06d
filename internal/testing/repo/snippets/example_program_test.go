package snippets_test

import (
	"context"
	"fmt"
	"log"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/sqlite"
)

func main() {
	ctx := context.Background()
	db, err := sqlite.Open(ctx, "shop.db", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	_, err = db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{
		{ID: "order-placed", Schema: []byte(`{"type":"object","required":["item"],"properties":{"item":{"type":"string"}}}`)},
	}})
	if err != nil {
		log.Fatal(err)
	}
	ns := countersign.Namespace{EventStore: "shop", Name: "europe"}
	orders := eventlog.NewClient(db, eventlog.Log(ns))

	_, err = orders.Append(ctx, eventlog.Event{Type: "order-placed", Source: "order-42", Content: []byte(`{"item":"book"}`)})
	if err != nil {
		log.Fatal(err)
	}
	for e, err := range orders.Events(ctx, 0, eventlog.Filter{}) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(e.Number, e.Source, string(e.Content)) // 0 order-42 {"item":"book"}
	}
}
