package sqlitedb_test

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"os"
	"path/filepath"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	_ "modernc.org/sqlite" // or the driver that your program has
)

func ExampleNew() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "shop")
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = os.RemoveAll(dir) }()
	appDB, err := sql.Open("sqlite", filepath.Join(dir, "shop.db")+"?_pragma=busy_timeout(5000)&_pragma=fullfsync(1)")
	if err != nil {
		log.Fatal(err)
	}
	defer appDB.Close()
	if _, err := appDB.ExecContext(ctx, "CREATE TABLE orders (id INTEGER PRIMARY KEY)"); err != nil {
		log.Fatal(err)
	}

	if err := sqlitedb.Migrate(ctx, appDB, nil); err != nil {
		log.Fatal(err)
	}
	db, err := sqlitedb.New(ctx, appDB, nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	for range 2 {
		order, err := once.Do(ctx, db, once.Message{Handler: "place", ID: "message-1"}, func(ctx context.Context, tx *sqlitedb.Tx) (id int, err error) {
			err = tx.SQL.QueryRowContext(ctx, "INSERT INTO orders DEFAULT VALUES RETURNING id").Scan(&id)
			return id, err
		})
		fmt.Println(order, err)
	}
	// Output:
	// 1 <nil>
	// 1 <nil>
}
