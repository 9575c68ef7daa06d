package once_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
)

// The application begins and commits its own transaction. The message is safe to acknowledge only
// after the commit, and the second delivery changes nothing.
func ExampleIn() {
	ctx := context.Background()
	folder, err := os.MkdirTemp("", "once-")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = os.RemoveAll(folder) }()
	db, err := sqlite.Open(ctx, filepath.Join(folder, "shop.db"), nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer db.Close()
	appDB := db.DB()
	if _, err := appDB.Exec("CREATE TABLE orders (item TEXT)"); err != nil {
		fmt.Println(err)
		return
	}

	deliver := func(msg once.Message) error {
		tx, err := appDB.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		joined := db.Tx(tx) // on Postgres: db.TxSQL(tx)
		res, handled := once.In(ctx, joined, msg, func(ctx context.Context) (confirmation, error) {
			_, err := tx.ExecContext(ctx, "INSERT INTO orders VALUES ('book')")
			return confirmation{Order: "order-42"}, err
		})
		if err := tx.Commit(); err != nil { // also after an error, which may be a refusal to store
			return errors.Join(handled, err)
		}
		joined.Committed()
		fmt.Println(res.Answer.Order, "duplicate:", res.Duplicate, "safe:", res.AckSafe())
		return handled
	}
	for range 2 {
		if err := deliver(once.Message{Handler: "place-order", ID: "message-1"}); err != nil {
			fmt.Println(err)
		}
	}
	var orders int
	err = appDB.QueryRow("SELECT count(*) FROM orders").Scan(&orders)
	fmt.Println(orders, err)
	// Output:
	// order-42 duplicate: false safe: true
	// order-42 duplicate: true safe: true
	// 1 <nil>
}
