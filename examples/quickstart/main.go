// Quickstart runs the README's job on SQLite. An order service takes an item from
// the stock and records an invoice, and its worker sends that: see job.go. A
// broker delivers some orders twice, and kills the service again and again.
//
//	go run ./examples/quickstart
//	go run ./examples/quickstart -console
//
// With -console it goes on with an hour of finished work, live traffic and a few
// stuck records, and prints the link of the console.
//
// The flags -store, -kills and -deliveries belong to a second service, a durable
// owner that runs on any store: see owner.go. With one of them, that service runs
// instead, and its result is a table.
//
//	go run ./examples/quickstart -store postgres://localhost/postgres
//
// The drivers of Postgres and MongoDB take long to compile, so only a build with
// -tags servers has them. Given the address of a server, any other build makes
// that one and runs it, for which it needs the go command and this source.
//
// On MongoDB a kill may cost about five seconds, until the next process has
// ended the transaction of the killed one.
package main

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"path/filepath"
)

var (
	withConsole = flag.Bool("console", false, "go on with live traffic, and serve the console")
	serveShop   = flag.String("serve-shop", "", "be the README's service on this SQLite file (the broker starts it)")

	where      = flag.String("store", "", "run the durable owner on memory, a SQLite file, postgres://… or mongodb://… (default: a temporary SQLite file)")
	input      = flag.String("deliveries", "", "run the durable owner with a JSON Lines file, instead of the one that ships with this program")
	ownerKills = flag.Int("kills", 6, "run the durable owner, and kill it so often")
	serveOwner = flag.String("serve", "", "be the durable owner of the run with this name (the broker starts it)")
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	if p := (place{where: *where}); p.onServer() && !hasServerDrivers {
		status, err := runWithDrivers(context.Background(), os.Args[1:])
		if err != nil {
			log.Fatal(err)
		}
		os.Exit(status)
	}
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) (err error) {
	switch {
	case *serveShop != "":
		return shopService(ctx, *serveShop, os.Stdin, os.Stdout)
	case *serveOwner != "":
		return service(ctx, place{*where, *serveOwner}, os.Stdin, os.Stdout)
	}

	p := place{where: *where, run: fmt.Sprintf("quickstart_%x", rand.Uint64())}
	if p.where == "" {
		dir, err := os.MkdirTemp("", "countersign-quickstart-")
		if err != nil {
			return err
		}
		defer func() { _ = os.RemoveAll(dir) }()
		p.where = filepath.Join(dir, "shop.db")
	}
	defer func() { err = cmp.Or(err, leave(ctx, p)) }()

	if wantsOwner() {
		err = broker(ctx, p, *input, *ownerKills)
	} else {
		err = shopBroker(ctx, p.where, os.Stdout)
	}
	switch {
	case err != nil:
		return err
	case *withConsole:
		return serveConsole(ctx, p, os.Stdout)
	case !wantsOwner():
		fmt.Println("The service is examples/quickstart/job.go. To watch it in a browser, add -console.")
	}
	return nil
}

// wantsOwner reports whether a flag of the durable owner is given.
func wantsOwner() bool {
	given := false
	flag.Visit(func(f *flag.Flag) {
		given = given || f.Name == "store" || f.Name == "deliveries" || f.Name == "kills"
	})
	return given
}
