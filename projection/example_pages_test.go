package projection_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"sync"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/sqlite"
)

// A new projection builds its table from the existing owners. The service reads the table once it has caught up.
func ExampleNewTxPages() {
	ctx, stop := context.WithCancel(context.Background())
	dir, err := os.MkdirTemp("", "shop")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir) //nolint:errcheck // a temporary folder
	db, err := sqlite.Open(ctx, filepath.Join(dir, "shop.db"), nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	if _, err := db.DB().ExecContext(ctx, "CREATE TABLE sales (owner TEXT, cents INTEGER)"); err != nil {
		log.Fatal(err)
	}

	type Paid struct{ Cents int }
	machine := durable.Machine[int, int, Paid]{
		IDPrefix: "order-",
		Version:  1,
		Apply:    func(total int, e Paid) int { return total + e.Cents },
		Decide: func(_, cents int) (durable.Decision[Paid], error) {
			return durable.Decision[Paid]{Events: []Paid{{cents}}}, nil
		},
	}
	orders := durable.NewHost(db, machine, &durable.HostOptions{Create: true})
	for owner, cents := range map[string]int{"order-1": 500, "order-2": 250} {
		inbox := durable.Inbox{ID: "payment-1", PublishedNow: true}
		if _, err := orders.Handle(ctx, durable.Grant{Owner: owner}, inbox, cents); err != nil {
			log.Fatal(err)
		}
	}

	// SQLite has no round trips. On a server, collect the statements and send them as one batch.
	sales := projection.NewTxPages(db, "sales", func(ctx context.Context, tx *sqlite.Tx, page []projection.News) error {
		for _, news := range page {
			if len(news.Records) == 0 { // the owner was erased
				if _, err := tx.SQL.ExecContext(ctx, "DELETE FROM sales WHERE owner = ?", news.Owner); err != nil {
					return err
				}
			}
			for _, r := range news.Records {
				paid, err := machine.Decode(news.Owner, r)
				if err != nil {
					return err
				}
				if _, err := tx.SQL.ExecContext(ctx, "INSERT INTO sales VALUES (?, ?)", news.Owner, paid.Cents); err != nil {
					return err
				}
			}
		}
		return nil
	}, projection.Options{IDPrefix: machine.IDPrefix})
	var running sync.WaitGroup
	running.Go(func() { _ = sales.Run(ctx) }) // in this process or in another one
	defer running.Wait()
	defer stop()

	if err := sales.WaitCaughtUp(ctx); err != nil {
		log.Fatal(err)
	}
	var total int
	err = db.DB().QueryRowContext(ctx, "SELECT sum(cents) FROM sales").Scan(&total)
	fmt.Println(total, err)
	// Output: 750 <nil>
}
