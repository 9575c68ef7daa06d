// Command owners is a small shop with event sourcing. Orders and loyalty accounts are durable owners. A paid order sends an outbox
// message, which gives points to the customer's account, and a projection keeps a table of sales. The guides are
// docs/core/owners.md and docs/core/projections.md.
//
//	go run ./examples/owners
//
//	curl -H 'Idempotency-Key: 1' -d '{"Item":"book","Cents":1999}' localhost:8080/orders/42/add
//	curl -H 'Idempotency-Key: 2' -d '{"Customer":"ann"}' localhost:8080/orders/42/place
//	curl -H 'Idempotency-Key: 3' -X POST localhost:8080/orders/42/pay
//	curl localhost:8080/orders/42 localhost:8080/orders/42/history localhost:8080/accounts/ann localhost:8080/sales
package main

import (
	"context"
	"flag"
	"log"
	"net/http"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/sqlite"
)

func main() {
	file := flag.String("file", "owners.db", "the SQLite file")
	address := flag.String("listen", "localhost:8080", "the address of the API")
	flag.Parse()
	if err := run(context.Background(), *file, *address); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, file, address string) error {
	db, err := sqlite.Open(ctx, file, nil)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	service, err := newService(ctx, db)
	if err != nil {
		return err
	}
	service.Serve(&http.Server{Addr: address, Handler: newAPI(db)})
	log.Print("the shop listens on ", address)
	return service.Run(ctx)
}

// newService returns the background work: the relay of the outbox, the projection and retention.
func newService(ctx context.Context, db *sqlite.Store) (*app.Service, error) {
	if _, err := db.DB().ExecContext(ctx, salesTable); err != nil {
		return nil, err
	}
	accounts := durable.NewHost(db, accountMachine, &durable.HostOptions{Create: true})
	service := app.New(db, app.Options{Publisher: rewardCustomers(accounts), Keep: 30 * 24 * time.Hour})
	service.Add(projection.NewTx(db, "sales", projectSales, projection.Options{IDPrefix: orderMachine.IDPrefix}).Run)
	return service, nil
}
