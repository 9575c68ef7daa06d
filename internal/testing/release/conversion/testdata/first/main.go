// First is built in a checkout of release 72a88a7. It opens a store, and answers each line of its
// input with one line. Its first line says whether the store has opened.
package main

import (
	"bufio"
	"context"
	"database/sql"
	"fmt"
	"os"
	"slices"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/release/conversion/testdata/scenario"
	"github.com/countersign/countersign/store/sqlite"
)

func main() {
	ctx := context.Background()
	db, err := scenario.Open(ctx, os.Args[1], os.Args[2])
	if err != nil {
		fmt.Printf("%q\n", err)
		return
	}
	fmt.Println("open")
	acknowledged := make(chan uint64)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		switch lines.Text() {
		case "fill":
			scenario.Fill(ctx, db)
			fallthrough
		case "read":
			fmt.Printf("%s\n", scenario.Read(ctx, db))
		case "disconnect":
			db = withoutConnections(ctx, db, os.Args[2])
			fmt.Println("disconnected")
		case "fingerprint":
			image := scenario.Must(db.LoadOwner(ctx, durable.LoadOwner{Owner: "long"}))
			fmt.Println(scenario.Must(durable.FingerprintHistory("long", image.History, image.History[0].Payload)).Digest())
		case "append":
			for _, sequence := range []eventlog.Sequence{scenario.Shop, scenario.Outdated} {
				scenario.Must(db.AppendEvents(ctx, scenario.Register(sequence, "di", "di@example.com")))
			}
			fmt.Printf("%s\n", scenario.Read(ctx, db))
		case "write":
			var succeeded []string
			for kind, err := range scenario.TryWrites(ctx, db) {
				if err == nil {
					succeeded = append(succeeded, kind)
				}
			}
			slices.Sort(succeeded)
			fmt.Println(succeeded)
		case "commit until it fails":
			scenario.Must(db.CreateOwner(ctx, durable.CreateOwner{Owner: "busy", Mode: durable.EventHistory, Fence: 7}))
			go func() { acknowledged <- commitUntilItFails(ctx, db) }()
			fmt.Println("started")
		case "count commits":
			fmt.Println(<-acknowledged)
		}
	}
}

// withoutConnections replaces a SQLite store with one whose pool keeps no connection.
func withoutConnections(ctx context.Context, db scenario.Database, file string) scenario.Database {
	if err := db.Close(); err != nil {
		panic(err)
	}
	pool := scenario.Must(sql.Open("sqlite", file))
	pool.SetMaxIdleConns(0)
	return scenario.Must(sqlite.New(ctx, pool, &sqlite.Options{Prefix: scenario.Prefix}))
}

func commitUntilItFails(ctx context.Context, db durable.Store) uint64 {
	for n := uint64(0); ; n++ {
		if _, err := db.CommitOwner(ctx, scenario.Message("busy", n)); err != nil {
			return n
		}
	}
}
