package csgorm_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"

	csgorm "github.com/countersign/countersign/integrations/gorm"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	"github.com/glebarez/sqlite"
	"gorm.io/gorm"
)

type Confirmation struct{ Order string }

// storeOn returns a store on GORM's SQLite database. On Postgres, use postgres.Open.
func storeOn(ctx context.Context, gormDB *gorm.DB) (*sqlitedb.Store, error) {
	appDB, err := gormDB.DB()
	if err != nil {
		return nil, err
	}
	if err := sqlitedb.Migrate(ctx, appDB, nil); err != nil {
		return nil, err
	}
	return sqlitedb.New(ctx, appDB, nil)
}

// The repository knows only its global handle. Its row of the failed delivery is rolled back.
func ExampleJoiningPool() {
	ctx := context.Background()
	folder, err := os.MkdirTemp("", "gorm-")
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = os.RemoveAll(folder) }()
	gormDB, err := gorm.Open(sqlite.Open(filepath.Join(folder, "shop.db?_txlock=immediate")))
	if err != nil {
		log.Fatal(err)
	}
	if err := gormDB.Use(csgorm.JoiningPool{}); err != nil {
		log.Fatal(err)
	}
	if err := gormDB.AutoMigrate(&Order{}); err != nil {
		log.Fatal(err)
	}
	db, err := storeOn(ctx, gormDB)
	if err != nil {
		log.Fatal(err)
	}
	defer db.DB().Close()
	defer db.Close()

	msg := once.Message{Handler: "place-order", ID: "message-1"}
	for _, failure := range []error{errors.New("try again"), nil} {
		order := Order{ID: "order-1"}
		answer, err := once.Do(ctx, csgorm.On(db, gormDB), msg, func(ctx context.Context, _ *csgorm.Tx) (Confirmation, error) {
			err := gormDB.WithContext(ctx).Create(&order).Error // in the handler's transaction
			return Confirmation{Order: order.ID}, errors.Join(err, failure)
		})
		fmt.Printf("%q %v\n", answer.Order, err == nil)
	}
	var orders []Order
	err = gormDB.Find(&orders).Error
	fmt.Println(orders, err)
	// Output:
	// "" false
	// "order-1" true
	// [{order-1}] <nil>
}

// The second delivery gets the same answer, and creates no order.
func ExampleOn() {
	ctx := context.Background()
	folder, err := os.MkdirTemp("", "gorm-")
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = os.RemoveAll(folder) }()
	gormDB, err := gorm.Open(sqlite.Open(filepath.Join(folder, "shop.db?_txlock=immediate")))
	if err != nil {
		log.Fatal(err)
	}
	if err := gormDB.AutoMigrate(&Order{}); err != nil {
		log.Fatal(err)
	}
	db, err := storeOn(ctx, gormDB)
	if err != nil {
		log.Fatal(err)
	}
	defer db.DB().Close()
	defer db.Close()

	msg := once.Message{Handler: "place-order", ID: "message-1"}
	for _, order := range []Order{{ID: "order-1"}, {ID: "order-2"}} {
		answer, err := once.Do(ctx, csgorm.On(db, gormDB), msg, func(_ context.Context, tx *csgorm.Tx) (Confirmation, error) {
			return Confirmation{Order: order.ID}, tx.DB.Create(&order).Error
		})
		fmt.Println(answer.Order, err)
	}
	var orders []Order
	err = gormDB.Find(&orders).Error
	fmt.Println(orders, err)
	// Output:
	// order-1 <nil>
	// order-1 <nil>
	// [{order-1}] <nil>
}
